//! Reads the topics, logs, committed offsets and transactions of the cluster.

use std::collections::BTreeSet;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, ListTransactionsRequest, MetadataRequest};
use norn_core::acl::Operation;
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;

use super::log::{Log, Logs, Topic, record_count};
use super::recording::EarlierEnds;
use crate::client::offsets::{self, Isolation, Offsets};
use crate::client::{Client, ClientError, Leaders, Partition, retrying, str_bytes};
use crate::position::Position;

/// How long a request is retried.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The records of one topic that are read, at 40 bytes each.
const RECORDS_MAX: usize = 4 << 20;
const FETCH_BYTES_MAX: i32 = 4 << 20;
/// How long a high watermark may take to reach the log end offset, or tiered records to load, and the pause between two
/// queries.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);
/// How long the application's quotas may delay the reading of a topic.
const THROTTLE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("a quota throttles the reading of topic {0}")]
    Throttled(String),
}

/// The topics of the application, by name.
pub async fn topics(client: &mut Client) -> Result<Vec<Topic>, ClientError> {
    let request = MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
    let mut topics = Vec::new();
    for topic in client.metadata(&request).await?.topics {
        let name = topic.name.map(|name| name.0.to_string()).unwrap_or_default();
        if !topic.is_internal {
            ClientError::check(|| format!("topic {name}"), topic.error_code, None)?;
            let partitions = topic.partitions.iter().map(|partition| partition.partition_index).collect();
            let is_unreplicated = topic.partitions.iter().any(|partition| partition.replica_nodes.len() == 1);
            topics.push(Topic { name, id: topic.topic_id, partitions, is_unreplicated });
        }
    }
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// Whether the topic's name still belongs to its id.
pub async fn still_exists(client: &mut Client, topic: &Topic) -> Result<bool, ClientError> {
    let named = MetadataRequestTopic::default().with_name(Some(topic_name(&topic.name)));
    let request =
        MetadataRequest::default().with_topics(Some(vec![named])).with_allow_auto_topic_creation(false);
    let response = retrying(TIMEOUT, async || client.metadata(&request).await).await?;
    Ok(response.topics.iter().any(|listed| listed.topic_id == topic.id))
}

pub async fn ends(client: &mut Client) -> Result<EarlierEnds, ClientError> {
    let mut ends = EarlierEnds::new();
    for topic in topics(client).await? {
        let partitions = topic.partitions.iter().map(|index| (topic.name.clone(), *index)).collect();
        for ((_, index), located) in
            offsets::locate(client, &partitions, Position::Start, Isolation::ReadUncommitted).await?
        {
            ends.insert((topic.id, index), located.end);
        }
    }
    Ok(ends)
}

pub async fn committed(client: &mut Client, group: &str) -> Result<Offsets, ClientError> {
    retrying(TIMEOUT, async || crate::client::committed(client, group).await).await
}

/// The transactional ids whose transaction has begun, and is neither committing nor aborting.
pub async fn ongoing_transactions(client: &mut Client) -> Result<BTreeSet<String>, ClientError> {
    let request = ListTransactionsRequest::default().with_state_filters(vec![str_bytes("Ongoing")]);
    let mut ids = BTreeSet::new();
    for broker in client.brokers().await? {
        let response = client.broker(broker).await?.call(&request).await?;
        let what = || format!("could not list the transactions of node {broker}");
        ClientError::check(what, response.error_code, None)?;
        ids.extend(response.transaction_states.iter().map(|state| state.transactional_id.0.to_string()));
    }
    Ok(ids)
}

/// Continues each log up to its end, as far as the deadline and `RECORDS_MAX` allow.
pub async fn read_on(
    client: &mut Client,
    topic: &Topic,
    logs: &mut Logs,
    deadline: Instant,
    is_quota_lifted: bool,
) -> Result<(), ReadError> {
    let mut spare = RECORDS_MAX - record_count(logs);
    let mut reader =
        LogReader { client, leaders: None, deadline, throttled: Duration::ZERO, is_quota_lifted };
    for (index, log) in logs {
        let records_max = log.records.len() + spare;
        log.is_at_end = reader.read(&(topic.name.clone(), *index), log, records_max).await?;
        spare = records_max - log.records.len();
    }
    Ok(())
}

struct LogReader<'a> {
    client: &'a mut Client,
    /// The leaders of the topic, unless the last request has failed.
    leaders: Option<Leaders>,
    deadline: Instant,
    /// The sum of the throttle times in all responses.
    throttled: Duration,
    /// Whether throttle times are harmless: a node ends its pause once it learns of the raised quota.
    is_quota_lifted: bool,
}

impl LogReader<'_> {
    /// Returns whether the log has been read up to the leader's log end offset.
    async fn read(
        &mut self,
        partition: &Partition,
        log: &mut Log,
        records_max: usize,
    ) -> Result<bool, ReadError> {
        let mut deadline = self.deadline;
        let mut progressed_at = clock::now();
        while clock::now() < deadline.min(progressed_at + CATCH_UP_TIMEOUT) {
            let before = log.next;
            if let Some(data) = self.fetch(partition, log.next).await? {
                if !log.append(&data.records.unwrap_or_default(), records_max) {
                    return Ok(false);
                }
                if log.next >= data.high_watermark {
                    // Records with `acks=1` may still lie above the high watermark. Only an offset beyond them is
                    // out of range.
                    if self.fetch(partition, log.next + 1).await?.is_none() {
                        return Ok(true);
                    }
                    deadline = deadline.min(clock::now() + CATCH_UP_TIMEOUT);
                }
            } else {
                log.next = log.next.max(self.log_start(partition).await?);
            }
            if log.next == before {
                clock::sleep(CATCH_UP_PAUSE).await;
            } else {
                progressed_at = clock::now();
            }
        }
        Ok(false)
    }

    async fn log_start(&mut self, partition: &Partition) -> Result<i64, ClientError> {
        let partitions = BTreeSet::from([partition.clone()]);
        let locate = async || {
            offsets::locate(self.client, &partitions, Position::Start, Isolation::ReadUncommitted).await
        };
        Ok(retrying(TIMEOUT, locate).await?.get(partition).map_or(0, |located| located.start))
    }

    /// Returns `None` if the offset is out of range.
    async fn fetch(
        &mut self,
        partition: &Partition,
        offset: i64,
    ) -> Result<Option<PartitionData>, ReadError> {
        let data = retrying(TIMEOUT, async || self.fetch_once(partition, offset).await).await?;
        if self.throttled > THROTTLE_MAX && !self.is_quota_lifted {
            return Err(ReadError::Throttled(partition.0.clone()));
        }
        Ok(data)
    }

    async fn fetch_once(
        &mut self,
        partition: &Partition,
        offset: i64,
    ) -> Result<Option<PartitionData>, ClientError> {
        let (name, index) = partition;
        let what = || format!("could not read {name}-{index}");
        let unavailable =
            || ClientError::Rejected { what: what(), code: ErrorCode::LeaderNotAvailable, message: None };
        let leaders = match self.leaders.take() {
            Some(leaders) => leaders,
            None => Leaders::read(self.client, [name.as_str()], Operation::Read).await?,
        };

        let requested = FetchPartition::default()
            .with_partition(*index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(FETCH_BYTES_MAX);
        let Some((leader, topics)) = leaders.split([(partition, requested)], &mut None).pop_first() else {
            return Err(unavailable());
        };
        let topics =
            topics.into_iter().map(|(name, all)| FetchTopic::default().with_topic(name).with_partitions(all));
        let request = FetchRequest::default().with_max_bytes(FETCH_BYTES_MAX).with_topics(topics.collect());
        let response = self.client.broker(leader).await?.call(&request).await?;
        ClientError::check(what, response.error_code, None)?;
        self.throttled += Duration::from_millis(u64::try_from(response.throttle_time_ms).unwrap_or(0));

        let data = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next()
            .ok_or_else(unavailable)?;
        let is_in_range = data.error_code != ErrorCode::OffsetOutOfRange.code();
        if is_in_range {
            ClientError::check(what, data.error_code, None)?;
        }
        self.leaders = Some(leaders);
        Ok(is_in_range.then_some(data))
    }
}
