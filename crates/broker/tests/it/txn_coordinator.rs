//! Transaction coordinators: their topic, restarts, timeouts, expiry, and lists.

use std::time::Duration;

use kafka_protocol::messages::{
    add_partitions_to_txn_request::AddPartitionsToTxnTopic,
    describe_configs_request::DescribeConfigsResource, describe_transactions_response::TransactionState, *,
};
use norn_env::clock;
use norn_protocol::{ErrorCode, client::topic_name};

use crate::support::{Client, Node, TIMEOUT, run, str_bytes};

pub fn id(name: &str) -> TransactionalId {
    TransactionalId(str_bytes(name))
}

/// The requests of a transactional producer to its coordinator.
pub struct Session {
    pub client: Client,
    pub id: TransactionalId,
    pub producer_id: ProducerId,
    pub epoch: i16,
}

fn find_request(name: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default().with_key_type(1).with_key(str_bytes(name))
}

impl Session {
    pub async fn start(node: &Node, name: &str) -> Session {
        Session::with_timeout(node, name, 600_000).await
    }

    async fn with_timeout(node: &Node, name: &str, timeout_ms: i32) -> Session {
        let mut session =
            Session { client: node.connect().await, id: id(name), producer_id: ProducerId(-1), epoch: -1 };
        assert_eq!(
            session.client.ask_patiently(3, &find_request(name), |response| response.error_code).await.0,
            None
        );
        session.init(timeout_ms).await;
        session
    }

    /// Begins a new epoch, which fences the previous one.
    pub async fn init(&mut self, timeout_ms: i32) {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_transaction_timeout_ms(timeout_ms);
        let (error, response) = self.client.ask_patiently(4, &request, |response| response.error_code).await;
        assert_eq!(error, None);
        self.producer_id = response.producer_id;
        self.epoch = response.producer_epoch;
    }

    pub fn add_request(&self, topic: &str, partitions: &[i32]) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.to_vec());
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(self.producer_id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic])
    }

    pub async fn add(&mut self, topic: &str, partitions: &[i32]) -> Option<ErrorCode> {
        let request = self.add_request(topic, partitions);
        self.client
            .ask_patiently(3, &request, |response| {
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await
            .0
    }

    pub fn end_request(&self, is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer_id)
            .with_producer_epoch(self.epoch)
            .with_committed(is_commit)
    }

    pub async fn end(&mut self, version: i16, is_commit: bool) -> Option<ErrorCode> {
        let request = self.end_request(is_commit);
        let (error, response) =
            self.client.ask_patiently(version, &request, |response| response.error_code).await;
        if version >= 5 && error.is_none() {
            self.producer_id = response.producer_id;
            self.epoch = response.producer_epoch;
        }
        error
    }

    /// Waits until the id has this state. An unknown id has the empty one.
    async fn reaches(&mut self, state: &str) -> TransactionState {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![self.id.clone()]);
        let deadline = clock::now() + TIMEOUT;
        loop {
            let (_, mut response) = self
                .client
                .ask_patiently(0, &request, |response| response.transaction_states[0].error_code)
                .await;
            let described = response.transaction_states.remove(0);
            if described.transaction_state.as_str() == state {
                return described;
            }
            assert!(clock::now() < deadline, "{described:?}");
            clock::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn list(&mut self, request: ListTransactionsRequest) -> Result<Vec<String>, ErrorCode> {
        let (error, response) = self.client.ask_patiently(2, &request, |response| response.error_code).await;
        let mut ids: Vec<String> =
            response.transaction_states.iter().map(|state| state.transactional_id.to_string()).collect();
        ids.sort();
        error.map_or(Ok(ids), Err)
    }
}

#[test]
fn an_open_transaction_survives_a_restart_and_ends_without_its_deleted_topic() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut session = Session::start(&node, "p").await;
        for topic in ["kept", "deleted"] {
            session.client.create_topic(topic, 2, &[]).await;
            assert_eq!(session.add(topic, &[1]).await, None);
        }
        node.stop().await;

        let node = Node::start(&path, &[]).await;
        session.client = node.connect().await;
        assert_eq!(session.reaches("Ongoing").await.topics.len(), 2);
        assert_eq!(node.metric("norn_transactions_open"), Some(1));
        let delete = DeleteTopicsRequest::default()
            .with_topic_names(vec![topic_name("deleted")])
            .with_timeout_ms(60_000);
        assert_eq!(session.client.ask(5, &delete).await.responses[0].error_code, 0);
        assert_eq!(session.end(5, true).await, None);
        assert_eq!(session.reaches("CompleteCommit").await.producer_epoch, 1);
        assert_eq!(node.metric("norn_transactions_committed_total"), Some(1));
        assert_eq!(node.metric("norn_transactions_open"), Some(0));
        node.stop().await;
    });
}

#[test]
fn a_transaction_times_out_and_then_its_id_expires() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut session = Session::with_timeout(&node, "p", 1).await;
        session.client.create_topic("t", 1, &[]).await;
        assert_eq!(session.add("t", &[0]).await, None);
        session.reaches("CompleteAbort").await;
        assert_eq!(session.end(3, true).await, Some(ErrorCode::ProducerFenced));
        assert_eq!(node.metric("norn_transactions_timed_out_total"), Some(1));
        node.stop().await;
        let node = Node::start(&path, &[("transactional.id.expiration.ms", "1")]).await;
        session.client = node.connect().await;
        assert_eq!(session.reaches("").await.error_code, ErrorCode::TransactionalIdNotFound.code());
        node.stop().await;
    });
}

#[test]
fn lists_are_filtered_by_state_producer_duration_and_pattern() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut session = Session::start(&node, "a").await;
        let idle = Session::start(&node, "ab").await;
        session.client.create_topic("t", 1, &[]).await;
        assert_eq!(session.add("t", &[0]).await, None);
        let all = ListTransactionsRequest::default;
        let ongoing = all().with_state_filters(vec![str_bytes("Ongoing")]);
        let matching = |pattern| all().with_transactional_id_pattern(Some(str_bytes(pattern)));
        let cases = [
            (all(), vec!["a", "ab"]),
            (ongoing.clone(), vec!["a"]),
            (ongoing.with_duration_filter(3_600_000), vec![]),
            (all().with_producer_id_filters(vec![idle.producer_id]), vec!["ab"]),
            (matching("a|b"), vec!["a"]),
            (matching(".*b"), vec!["ab"]),
        ];
        for (request, expected) in cases {
            assert_eq!(session.list(request).await.unwrap(), expected);
        }
        for invalid in ["a)(", "(a{1000}){1000}"] {
            assert_eq!(session.list(matching(invalid)).await, Err(ErrorCode::InvalidRegularExpression));
        }
        node.stop().await;
    });
}

#[test]
fn the_topic_syncs_whatever_the_defaults_are_and_whoever_has_created_it() {
    for is_created_by_client in [false, true] {
        run(move |path| async move {
            let default = if is_created_by_client { "sync" } else { "async" };
            let node = Node::start(&path, &[("flush.mode", default)]).await;
            if is_created_by_client {
                node.connect()
                    .await
                    .create_topic("__transaction_state", 1, &[("cleanup.policy", "compact")])
                    .await;
            }

            let mut session = Session::start(&node, "p").await;
            let resource = DescribeConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(str_bytes("__transaction_state"))
                .with_configuration_keys(Some(vec![str_bytes("flush.mode")]));
            let response = session
                .client
                .ask(4, &DescribeConfigsRequest::default().with_resources(vec![resource]))
                .await;
            let setting = &response.results[0].configs[0];
            assert_eq!(
                (setting.value.as_deref(), setting.config_source),
                (Some("sync"), 1),
                "the topic's own"
            );
            node.stop().await;
        });
    }
}
