//! Fetches from the leaders of the partitions concurrently, and follows leader changes.

use std::collections::BTreeSet;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use norn_core::acl::Operation;
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::ErrorCode;

use crate::client::offsets::Isolation;
use crate::client::offsets::Offsets;
use crate::client::{ByTopic, Client, ClientError, Grant, Leaders, PARTING_TIMEOUT, Partition, Retry};

/// The maximum wait time of a Fetch request. An idle leader also delays the records from other leaders by this long.
const WAIT_MS: i32 = 200;
const PARTITION_BYTES_MAX: i32 = 1 << 20;
const RESPONSE_BYTES_MAX: i32 = 8 << 20;
/// The metadata refresh interval, which determines how soon new partitions are noticed.
const METADATA_AGE_MAX: Duration = Duration::from_secs(5);

pub struct Fetcher {
    pub client: Client,
    pub leaders: Leaders,
    pub isolation: Isolation,
    pub timeout: Duration,
    topics: BTreeSet<String>,
    refresh_at: Instant,
    retry: Retry,
    /// Whether the last fetch returned records, in which case more are probably available.
    is_behind: bool,
    /// The number of fetches so far. It rotates the partition order, because a leader fills its response in request order.
    round: usize,
}

impl Fetcher {
    pub fn new(
        client: Client,
        topics: BTreeSet<String>,
        leaders: Leaders,
        isolation: Isolation,
        timeout: Duration,
    ) -> Fetcher {
        let refresh_at = clock::now() + METADATA_AGE_MAX;
        let retry = Retry::new(timeout);
        Fetcher { client, leaders, isolation, timeout, topics, refresh_at, retry, is_behind: true, round: 0 }
    }

    /// Fetches once from these offsets. Returns the partitions that have records or whose offset is out of range, which may be
    /// none. This function is cancel safe.
    pub async fn fetch(&mut self, offsets: &Offsets) -> Result<Vec<(Partition, PartitionData)>, ClientError> {
        let mut worst = None;
        let mut retry = self.retry;
        let fetched = retry.attempt(self.refresh_and_request(offsets, &mut worst)).await;
        self.retry = retry;
        self.is_behind = !fetched.is_empty();
        let Some(error) = worst else {
            self.retry.succeeded();
            if offsets.is_empty() {
                clock::sleep(Duration::from_millis(WAIT_MS as u64)).await;
            }
            return Ok(fetched);
        };
        self.refresh_at = clock::now();

        let goes_on =
            if self.is_behind { self.retry.failed(error) } else { self.retry.pause_after(error).await };
        if matches!(goes_on, Err(ClientError::GaveUp { .. })) {
            // The final commit must not wait for another whole timeout.
            self.timeout = self.timeout.min(PARTING_TIMEOUT);
        }
        goes_on.map(|()| fetched)
    }

    async fn refresh_and_request(
        &mut self,
        offsets: &Offsets,
        worst: &mut Option<ClientError>,
    ) -> Vec<(Partition, PartitionData)> {
        if clock::now() >= self.refresh_at {
            match Leaders::read(&mut self.client, self.topics.iter().map(String::as_str), Operation::Read)
                .await
            {
                Ok(leaders) => {
                    self.leaders = leaders;
                    self.refresh_at = clock::now() + METADATA_AGE_MAX;
                }
                Err(error) => error.keep_in(worst),
            }
        }
        self.request(offsets, worst).await
    }

    async fn request(
        &mut self,
        offsets: &Offsets,
        worst: &mut Option<ClientError>,
    ) -> Vec<(Partition, PartitionData)> {
        self.round = self.round.wrapping_add(1);
        let items = offsets.iter().map(|(partition, offset)| {
            let requested = FetchPartition::default().with_partition(partition.1).with_fetch_offset(*offset);
            (partition, requested.with_partition_max_bytes(PARTITION_BYTES_MAX))
        });
        let round = self.round;
        let isolation = self.isolation as i8;
        let wait_ms = if self.is_behind { 0 } else { WAIT_MS };
        let request = |topics: ByTopic<FetchPartition>| {
            let turn = round / topics.len();
            let topic = |(name, requested)| {
                FetchTopic::default().with_topic(name).with_partitions(rotated(requested, turn))
            };
            FetchRequest::default()
                .with_max_wait_ms(wait_ms)
                .with_min_bytes(1)
                .with_max_bytes(RESPONSE_BYTES_MAX)
                .with_isolation_level(isolation)
                .with_topics(rotated(topics, round).into_iter().map(topic).collect())
        };
        let requests =
            self.leaders.split(items, worst).into_iter().map(|(leader, topics)| (leader, request(topics)));
        let mut fetched = Vec::new();
        for (leader, response) in self.client.call_each(requests.collect(), worst).await {
            self.client.throttle(leader, response.throttle_time_ms);
            if let Err(error) = ClientError::check(
                || format!("could not fetch from broker {leader}"),
                response.error_code,
                None,
            ) {
                error.keep_in(worst);
            }
            for topic in response.responses {
                let name = topic.topic.0.as_str();
                for data in topic.partitions {
                    let what = || format!("could not read {name}-{}", data.partition_index);
                    match Grant::topic(Operation::Read, name).check(what, data.error_code, None) {
                        Ok(()) if data.records.as_ref().is_none_or(|records| records.is_empty()) => {}
                        Err(error) if error.code() != Some(ErrorCode::OffsetOutOfRange) => {
                            error.keep_in(worst)
                        }
                        _ => fetched.push(((name.to_owned(), data.partition_index), data)),
                    }
                }
            }
        }
        fetched.sort_by(|(a, _), (b, _)| a.cmp(b));
        fetched
    }
}

fn rotated<T>(mut items: Vec<T>, by: usize) -> Vec<T> {
    let first = by % items.len().max(1);
    items.rotate_left(first);
    items
}
