//! The requests of a transactional producer to its coordinator.

use std::collections::BTreeSet;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, InitProducerIdResponse, TransactionalId,
};
use kafka_protocol::protocol::Request;
use norn_core::acl::Operation;
use norn_protocol::batch::BatchOptions;
use norn_protocol::client::topic_name;

use crate::client::{Client, ClientError, Grant, str_bytes};

/// The only transaction of a command.
pub struct Transaction {
    pub id: String,
    timeout_ms: i32,
    /// The partitions that the coordinator knows of.
    added: BTreeSet<i32>,
    /// Whether the coordinator may have received a request to add partitions.
    pub has_begun: bool,
}

impl Transaction {
    pub fn new(id: &str, timeout_ms: i32) -> Transaction {
        Transaction { id: id.to_owned(), timeout_ms, added: BTreeSet::new(), has_begun: false }
    }

    pub fn transactional_id(&self) -> TransactionalId {
        TransactionalId(str_bytes(&self.id))
    }

    pub fn grant(&self) -> Grant<'_> {
        Grant::transactional_id(Operation::Write, &self.id)
    }

    /// Initializes the transactional id, which aborts any open transaction of its previous producer.
    pub async fn init(&self, client: &mut Client) -> Result<InitProducerIdResponse, ClientError> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id()))
            .with_transaction_timeout_ms(self.timeout_ms);
        let response = self.call(client, &request).await?;
        self.grant().check(
            || format!("could not begin a transaction of {}", self.id),
            response.error_code,
            None,
        )?;
        Ok(response)
    }

    /// Adds the partitions that the transaction does not have yet.
    pub async fn add(
        &mut self,
        client: &mut Client,
        producer: BatchOptions,
        topic: &str,
        partitions: impl Iterator<Item = i32>,
    ) -> Result<(), ClientError> {
        let new: Vec<_> = partitions.filter(|index| !self.added.contains(index)).collect();
        if new.is_empty() {
            return Ok(());
        }

        let added =
            AddPartitionsToTxnTopic::default().with_name(topic_name(topic)).with_partitions(new.clone());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(producer.producer_id.0.into())
            .with_v3_and_below_producer_epoch(producer.producer_epoch.0)
            .with_v3_and_below_topics(vec![added]);
        let had_begun = std::mem::replace(&mut self.has_begun, true);
        let response = self.call(client, &request).await?;
        for result in
            response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition)
        {
            let code = result.partition_error_code;
            let what = || format!("could not add {topic}-{} to the transaction", result.partition_index);
            if let Err(error) =
                self.grant().or(Grant::topic(Operation::Write, topic), code).check(what, code, None)
            {
                self.has_begun = had_begun || error.is_transient();
                return Err(error);
            }
        }
        self.added.extend(new);
        Ok(())
    }

    pub async fn end(
        &self,
        client: &mut Client,
        producer: BatchOptions,
        commits: bool,
    ) -> Result<(), ClientError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(producer.producer_id.0.into())
            .with_producer_epoch(producer.producer_epoch.0)
            .with_committed(commits);
        let what = || format!("could not {} the transaction", if commits { "commit" } else { "abort" });
        self.grant().check(what, self.call(client, &request).await?.error_code, None)
    }

    async fn call<R: Request>(&self, client: &mut Client, request: &R) -> Result<R::Response, ClientError> {
        let coordinator = client.transaction_coordinator(&self.id, Operation::Write).await?;
        client.broker(coordinator).await?.call(request).await
    }
}
