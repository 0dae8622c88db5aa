//! An idempotent producer for one topic. It sends one batch for each partition to all leaders at once, with `acks=all`.

use std::collections::BTreeMap;

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use norn_core::acl::Operation;
use norn_env::clock::{self, Duration};
use norn_protocol::batch::{BatchOptions, Record};
use norn_protocol::compression::Compression;
use norn_protocol::{ErrorCode, ProducerEpoch, ProducerId, Sequence};

use super::queue::{Outcome, Queue};
use super::transaction::Transaction;
use crate::client::{
    ByTopic, Client, ClientError, Grant, Leaders, PARTING_TIMEOUT, Partition, Retry, retrying, while_silent,
};
use crate::output::warn;

const ACKS_ALL: i16 = -1;
/// How long a leader waits for its followers. Below the time that the client waits for a response.
const TIMEOUT_MS: i32 = 20_000;
/// How long a broker may report a topic as unknown while it creates the topic.
const CREATION_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Producer {
    client: Client,
    topic: String,
    leaders: Leaders,
    /// The producer's id and epoch, and the compression.
    options: BatchOptions,
    transaction: Option<Transaction>,
    timeout: Duration,
    queues: BTreeMap<Partition, Queue>,
    pub acknowledged: u64,
}

impl Producer {
    /// Finds or creates the topic, and gets a producer id. `timeout` limits how long the producer retries without progress.
    pub async fn start(
        mut client: Client,
        topic: &str,
        compression: Compression,
        timeout: Duration,
        transaction: Option<Transaction>,
    ) -> Result<Producer, ClientError> {
        let leaders = find_or_create(&mut client, topic, timeout).await?;
        let transactional = transaction.is_some();
        let options = BatchOptions {
            compression,
            transactional,
            base_sequence: Sequence(0),
            ..BatchOptions::default()
        };
        let topic = topic.to_owned();
        let queues = BTreeMap::new();
        let mut producer =
            Producer { client, topic, leaders, options, transaction, timeout, queues, acknowledged: 0 };
        retrying(timeout, async || producer.take_new_id().await).await?;
        Ok(producer)
    }

    pub fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> i32 {
        self.leaders.count(&self.topic).max(1)
    }

    /// Queues a record for the next flush.
    pub fn add(&mut self, partition: i32, record: Record) {
        self.queues
            .entry((self.topic.clone(), partition))
            .or_insert_with(|| Queue::new(self.options))
            .push(record);
    }

    /// Returns when all records are acknowledged.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let mut retry = Retry::new(self.timeout);
        let mut is_stale = false;
        while self.queues.values().any(|queue| !queue.is_empty()) {
            let before = self.acknowledged;
            let sent = retry.attempt(self.send(is_stale)).await;
            if self.acknowledged > before {
                retry.succeeded();
            }
            is_stale = sent.is_err();
            if let Err(error) = sent {
                retry.pause_after(error).await.inspect_err(|error| self.stop_waiting(error))?;
            }
        }
        Ok(())
    }

    /// Shortens the timeout after it has expired once, so that the abort does not take as long again.
    fn stop_waiting(&mut self, error: &ClientError) {
        if matches!(error, ClientError::GaveUp { .. }) {
            self.timeout = self.timeout.min(PARTING_TIMEOUT);
        }
    }

    /// Commits or aborts the transaction. Returns whether there was one.
    pub async fn end_transaction(&mut self, commits: bool) -> Result<bool, ClientError> {
        let Producer { client, transaction, options, timeout, .. } = self;
        let Some(transaction) = transaction.as_ref().filter(|transaction| transaction.has_begun) else {
            return Ok(false);
        };
        retrying(*timeout, async || transaction.end(client, *options, commits).await).await?;
        Ok(true)
    }

    /// Sends the next batch of each partition once.
    async fn send(&mut self, is_stale: bool) -> Result<(), ClientError> {
        if is_stale {
            self.leaders = Leaders::read(&mut self.client, [self.topic.as_str()], Operation::Write).await?;
        }

        let mut batches = Vec::new();
        for (partition, queue) in self.queues.iter_mut().filter(|(_, queue)| !queue.is_empty()) {
            let data = PartitionProduceData::default().with_index(partition.1);
            batches.push((partition, data.with_records(Some(queue.send()?))));
        }
        if let Some(transaction) = &mut self.transaction {
            let indexes = batches.iter().map(|(_, data)| data.index);
            transaction.add(&mut self.client, self.options, &self.topic, indexes).await?;
        }

        let transactional_id = self.transaction.as_ref().map(Transaction::transactional_id);
        let request = |topics: ByTopic<PartitionProduceData>| {
            let topics = topics
                .into_iter()
                .map(|(name, data)| TopicProduceData::default().with_name(name).with_partition_data(data));
            ProduceRequest::default()
                .with_transactional_id(transactional_id.clone())
                .with_acks(ACKS_ALL)
                .with_timeout_ms(TIMEOUT_MS)
                .with_topic_data(topics.collect())
        };
        let mut worst = None;
        let requests = self
            .leaders
            .split(batches, &mut worst)
            .into_iter()
            .map(|(leader, topics)| (leader, request(topics)));
        for (leader, response) in self.client.call_each(requests.collect(), &mut worst).await {
            self.client.throttle(leader, response.throttle_time_ms);
            for reply in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
                if let Err(error) = self.take_response(reply).await {
                    error.keep_in(&mut worst);
                }
            }
        }
        match worst {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    async fn take_response(&mut self, response: &PartitionProduceResponse) -> Result<(), ClientError> {
        let partition = (self.topic.clone(), response.index);
        let code = response.error_code;
        let name = || format!("{}-{}", partition.0, partition.1);
        match self.queues.get_mut(&partition).map(|queue| queue.answered(ErrorCode::try_from_code(code))) {
            Some(Outcome::Acknowledged(records)) => self.acknowledged += records as u64,
            Some(Outcome::Split) => {}
            Some(Outcome::Forgotten) => {
                warn(&format!(
                    "{} has lost or expired this producer's earlier records; continuing with a new \
                     producer id",
                    name()
                ));
                retrying(self.timeout, async || self.take_new_id().await).await?;
                let options = self.options;
                self.queues.entry(partition).and_modify(|queue| queue.restart(options));
            }
            Some(Outcome::Failed) | None => {
                let grant = Grant::topic(Operation::Write, &self.topic);
                let grant = self
                    .transaction
                    .as_ref()
                    .map_or(grant, |transaction| grant.or(transaction.grant(), code));
                grant.check(
                    || format!("could not produce to {}", name()),
                    code,
                    response.error_message.as_deref(),
                )?;
            }
        }
        Ok(())
    }

    async fn take_new_id(&mut self) -> Result<(), ClientError> {
        let what = || "could not get a producer id".to_owned();
        let response = match &self.transaction {
            Some(transaction) => transaction.init(&mut self.client).await?,
            None => self.client.call(&InitProducerIdRequest::default().with_transactional_id(None)).await?,
        };
        // A client gets an id if it may write to any topic.
        if response.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            return Err(Grant::topic(Operation::Write, &self.topic).denied(what()));
        }
        ClientError::check(what, response.error_code, None)?;
        self.options.producer_id = ProducerId(response.producer_id.0);
        self.options.producer_epoch = ProducerEpoch(response.producer_epoch);
        Ok(())
    }
}

/// Finds the topic's leaders, and auto-creates the topic if necessary. The first request does not create the topic, so that an
/// authorization error names the right permission.
async fn find_or_create(client: &mut Client, topic: &str, timeout: Duration) -> Result<Leaders, ClientError> {
    let is_unknown = |error: &ClientError| error.code() == Some(ErrorCode::UnknownTopicOrPartition);
    let found = while_silent(timeout, async || Leaders::read(client, [topic], Operation::Write).await).await;
    match found {
        Err(error) if is_unknown(&error) || error.is_temporary() => {}
        found => return found,
    }

    let mut retry = Retry::new(timeout);
    let deadline = clock::now() + CREATION_TIMEOUT;
    loop {
        let created = retry.attempt(Leaders::create(client, topic)).await;
        match created {
            Ok(leaders) => return Ok(leaders),
            Err(error) if is_unknown(&error) && clock::now() >= deadline => {
                let message = Some(
                    "it does not exist, and the broker does not create it: use `norn topic create`"
                        .to_owned(),
                );
                return Err(ClientError::Rejected {
                    what: format!("topic {topic}"),
                    code: ErrorCode::UnknownTopicOrPartition,
                    message,
                });
            }
            Err(error) => retry.pause_after(error).await?,
        }
    }
}
