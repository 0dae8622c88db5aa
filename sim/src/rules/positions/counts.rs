//! The part of `metrics-valid` for requests: a process has counted at least what its clients have received from it.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::{ApiKey, FetchResponse, ProduceResponse};
use norn_clients::client::ObservedResponse;
use norn_env::sim::world;

use crate::report::Finding;
use crate::world::BrokerHost;

const REQUESTS: &str = "kafka_network_requestmetrics_requests_total";
const TIMES: &str = "kafka_network_requestmetrics_totaltime_seconds_count";
const BYTES_OUT: &str = "kafka_server_brokertopicmetrics_bytesout_total";
const FAILED_PRODUCES: &str = "kafka_server_brokertopicmetrics_failedproducerequests_total";
const FAILED_FETCHES: &str = "kafka_server_brokertopicmetrics_failedfetchrequests_total";
const THROTTLED: &str = "norn_quota_throttled_total";

/// The request counts that clients observed. Rendering these metrics is expensive, so a run compares them only once, on the host
/// that answered most requests.
pub struct Counts {
    /// By the index of the host.
    received: Vec<Received>,
    /// `None` after the comparison.
    due: Option<Duration>,
}

/// The responses that clients have received from one process.
#[derive(Default)]
struct Received {
    incarnation: u64,
    /// The process has answered no request that was sent before this time.
    began: Duration,
    /// By the key of the API.
    responses: BTreeMap<i16, u64>,
    fetched_bytes: u64,
    failed_partitions: u64,
    failed_produces: u64,
    accepted_produces: u64,
    throttled: u64,
}

impl Counts {
    pub fn new(hosts: &[BrokerHost], due: Duration) -> Self {
        Self { received: hosts.iter().map(|_| Received::default()).collect(), due: Some(due) }
    }

    /// Counts a response of the host with this index, and makes the comparison if it is due.
    pub fn note(
        &mut self,
        hosts: &[BrokerHost],
        index: usize,
        response: &ObservedResponse<'_>,
        sent: Duration,
    ) -> Option<Finding> {
        if sent >= self.due? {
            self.due = None;
            return self.compare(hosts);
        }

        let received = &mut self.received[index];
        let incarnation = hosts[index].incarnation();
        if received.incarnation != incarnation {
            let began = hosts[index].restarts().last().copied().unwrap_or_default();
            *received = Received { incarnation, began, ..Received::default() };
        }
        if sent > received.began {
            received.add(response);
        }
        None
    }

    fn compare(&self, hosts: &[BrokerHost]) -> Option<Finding> {
        let all = hosts.iter().zip(&self.received);
        let current = all.filter(|(host, received)| host.incarnation() == received.incarnation);
        let (host, received) =
            current.max_by_key(|(_, received)| received.responses.values().sum::<u64>())?;
        let wrong = received.refute(&host.monitor()?.metrics())?;
        Some(Finding::new("metrics-valid", format!("{}: {wrong} at {:.3?}", host.name(), world().elapsed())))
    }
}

impl Received {
    fn add(&mut self, reply: &ObservedResponse<'_>) {
        *self.responses.entry(reply.key).or_default() += 1;
        if let Some(response) = reply.response.downcast_ref::<ProduceResponse>() {
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
            if partitions.any(|partition| partition.error_code != 0) {
                self.failed_produces += 1;
            } else {
                self.accepted_produces += 1;
            }
            self.throttled += u64::from(response.throttle_time_ms > 0);
        } else if let Some(response) = reply.response.downcast_ref::<FetchResponse>() {
            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                self.fetched_bytes += partition.records.as_ref().map_or(0, |records| records.len() as u64);
                self.failed_partitions += u64::from(partition.error_code != 0);
            }
            self.throttled += u64::from(response.throttle_time_ms > 0);
        }
    }

    /// Describes the first counter in the rendered metrics that contradicts the clients.
    fn refute(&self, text: &str) -> Option<String> {
        let names = [REQUESTS, TIMES, BYTES_OUT, FAILED_PRODUCES, FAILED_FETCHES, THROTTLED];
        let is_compared = |line: &&str| names.iter().any(|name| line.starts_with(name));
        // The series of the topics repeat what the broker's totals count.
        let lines: Vec<_> =
            text.lines().filter(is_compared).filter(|line| !line.contains("{topic=")).collect();
        let sum_of = |start: &str| -> u64 {
            let series = lines.iter().filter(|line| line.starts_with(start));
            series.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
        };
        let of_api = |name: &str, api: ApiKey| format!("{name}{{request=\"{api:?}\"}}");

        let mut floors = vec![
            (BYTES_OUT.to_owned(), self.fetched_bytes),
            (FAILED_PRODUCES.to_owned(), self.failed_produces),
            (FAILED_FETCHES.to_owned(), self.failed_partitions),
            (THROTTLED.to_owned(), self.throttled),
            // No accepted request counts as failed.
            (of_api(REQUESTS, ApiKey::Produce), self.accepted_produces + sum_of(FAILED_PRODUCES)),
        ];
        for (key, count) in &self.responses {
            if let Ok(api) = ApiKey::try_from(*key) {
                floors.extend([REQUESTS, TIMES].map(|name| (of_api(name, api), *count)));
            }
        }
        let (name, floor) = floors.into_iter().find(|(name, floor)| sum_of(name) < *floor)?;
        Some(format!("{name} is {}, but the clients' responses imply at least {floor}", sum_of(&name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_cover_the_responses_and_may_include_lost_ones() {
        let responses = [(ApiKey::Produce as i16, 3)].into();
        let received =
            Received { responses, accepted_produces: 2, failed_produces: 1, ..Received::default() };
        let agrees = |requests: u64, times: u64, failed: u64| {
            let label = "{request=\"Produce\"}";
            let text =
                format!("{REQUESTS}{label} {requests}\n{TIMES}{label} {times}\n{FAILED_PRODUCES} {failed}\n");
            let of_topic = format!("{FAILED_PRODUCES}{{topic=\"t\"}} {failed}\n");
            received.refute(&(text + &of_topic)).is_none()
        };
        assert!(agrees(3, 3, 1));
        assert!(agrees(5, 4, 2));
        assert!(!agrees(3, 2, 1));
        assert!(!agrees(3, 3, 0));
        assert!(!agrees(3, 3, 3));
    }
}
