//! Finds the timestamps of the oldest records that groups have not read.
//!
//! Kafka has no request for the timestamp at an offset, so this fetches the records. A Fetch can name each partition only once, while
//! thousands of groups may read it. So each partition is searched from its lowest wanted offset upwards, and a response resolves all
//! the offsets that it covers. The partitions with the most lag come first, and both the rounds and their bytes are limited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use norn_core::acl::Operation;
use norn_protocol::batch::{BatchHeader, BatchIter, DECOMPRESSED_MAX, TimestampType, scan_records};

use super::lag::Progress;
use crate::client::{ByTopic, Client, ClientError, Grant, Leaders, Partition};

/// The most rounds of requests to the leaders.
const ROUNDS_MAX: usize = 100;
/// No round begins after this many bytes have been fetched.
const BYTES_MAX: usize = 128 << 20;
/// The sum of the partitions' limits in one round. A response is therefore never too full for a partition's share.
const ROUND_BYTES: usize = 8 << 20;
/// A partition's first limit, for each wanted offset and in total.
const BYTES_PER_OFFSET: usize = 4 << 10;
const FIRST_BYTES_MAX: usize = 1 << 20;
/// The factor by which a partition's limit grows after its next batch has not fit.
const GROWTH: usize = 4;

/// The timestamp of the first record at or after an offset, by offset. It is `None` if only transaction markers follow, or if the
/// record has no timestamp.
type Found = BTreeMap<i64, Option<i64>>;

/// The timestamps of the groups' oldest unread records, as far as they were found.
#[derive(Default)]
pub struct Timestamps(BTreeMap<Partition, Found>);

impl Timestamps {
    /// Fetches the oldest unread record of each progress. Adds an error if any timestamp stays unknown.
    pub async fn read(
        client: &mut Client,
        leaders: &Leaders,
        all: &[&Progress<'_>],
        errors: &mut Vec<ClientError>,
    ) -> Timestamps {
        let mut timestamps = Timestamps::default();
        let mut searches = searches(all);
        let mut worst = None;
        let mut fetched_bytes = 0;
        let mut is_complete = true;
        for _ in 0..ROUNDS_MAX {
            if searches.is_empty() || fetched_bytes >= BYTES_MAX {
                break;
            }
            let round = next_round(&mut searches);
            let mut fetched = fetch(client, leaders, &round, &mut worst).await;
            for mut search in round {
                let Some(records) = fetched.remove(&search.partition) else { continue };
                fetched_bytes += records.len();
                let found = timestamps.0.entry(search.partition.clone()).or_default();
                match search.advance(&records, found) {
                    Step::Done => {}
                    Step::Continue => searches.push_back(search),
                    Step::Stuck => is_complete = false,
                }
            }
        }

        errors.extend(worst);
        if !is_complete || !searches.is_empty() {
            let problem = format!(
                "some ages are missing or too low: their records were not among those of {ROUNDS_MAX} fetches or {} MiB; \
                 describe a single group",
                BYTES_MAX >> 20
            );
            errors.push(ClientError::Unhealthy { problems: vec![problem] });
        }
        timestamps
    }

    /// Returns the age of the oldest record that the group has not read in this partition.
    pub fn age_ms(&self, progress: &Progress<'_>, now_ms: i64) -> Option<i64> {
        let found = self.0.get(progress.partition)?;
        let timestamp = found.get(&progress.next?).copied().flatten()?;
        // The producer's clock may be ahead.
        Some(now_ms.saturating_sub(timestamp).max(0))
    }

    /// Returns the highest age in any of a group's partitions.
    pub fn oldest_ms(&self, all: &[Progress<'_>], now_ms: i64) -> Option<i64> {
        all.iter().filter_map(|progress| self.age_ms(progress, now_ms)).max()
    }
}

/// Returns a search for each partition with unread records, the one with the most first.
fn searches(all: &[&Progress<'_>]) -> VecDeque<Search> {
    let mut wanted: BTreeMap<(&Partition, i64), BTreeSet<i64>> = BTreeMap::new();
    for progress in all {
        let Some((next, bounds)) = progress.next.zip(progress.bounds) else { continue };
        if next < bounds.end {
            wanted.entry((progress.partition, bounds.end)).or_default().insert(next);
        }
    }
    let search =
        |((partition, end), offsets): ((&Partition, i64), _)| Search::new(partition.clone(), offsets, end);
    let mut searches: Vec<Search> = wanted.into_iter().map(search).collect();
    searches.sort_by_key(|search| Reverse(search.end - search.from));
    searches.into()
}

/// Takes the searches whose limits fit into one round.
fn next_round(searches: &mut VecDeque<Search>) -> Vec<Search> {
    let mut bytes = 0;
    let fitting = searches.iter().take_while(|search| {
        bytes += search.bytes;
        bytes <= ROUND_BYTES
    });
    let count = fitting.count();
    assert!(count > 0, "no search has a limit above that of a round");
    searches.drain(..count).collect()
}

/// Returns the records of each partition that had no error.
async fn fetch(
    client: &mut Client,
    leaders: &Leaders,
    round: &[Search],
    worst: &mut Option<ClientError>,
) -> BTreeMap<Partition, Bytes> {
    let items = round.iter().map(|search| {
        let requested = FetchPartition::default()
            .with_partition(search.partition.1)
            .with_fetch_offset(search.from)
            .with_partition_max_bytes(search.bytes as i32);
        (&search.partition, requested)
    });
    let request = |topics: ByTopic<FetchPartition>| {
        let topic = |(name, requested)| FetchTopic::default().with_topic(name).with_partitions(requested);
        FetchRequest::default().with_topics(topics.into_iter().map(topic).collect())
    };
    let led = leaders.split(items, worst);
    let requests = led.into_iter().map(|(leader, topics)| (leader, request(topics))).collect();

    let mut fetched = BTreeMap::new();
    for (leader, response) in client.call_each::<FetchRequest>(requests, worst).await {
        client.throttle(leader, response.throttle_time_ms);
        for topic in response.responses {
            let name = topic.topic.0.as_str();
            for data in topic.partitions {
                let index = data.partition_index;
                let what = || format!("could not read the age of the records in {name}-{index}");
                match Grant::topic(Operation::Read, name).check(what, data.error_code, None) {
                    Ok(()) => {
                        fetched.insert((name.to_owned(), index), data.records.unwrap_or_default());
                    }
                    Err(error) => error.keep_in(worst),
                }
            }
        }
    }
    fetched
}

/// The search in one partition. Pure.
struct Search {
    partition: Partition,
    /// The offsets whose timestamps are still unknown, highest first.
    wanted: Vec<i64>,
    /// The offset of the next fetch.
    from: i64,
    end: i64,
    /// The partition's limit in the next fetch.
    bytes: usize,
}

/// The state of a search after a fetch.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Continue,
    /// The records are invalid, or the leader returns none.
    Stuck,
}

impl Search {
    fn new(partition: Partition, offsets: BTreeSet<i64>, end: i64) -> Search {
        let from = *offsets.first().expect("a search has a wanted offset");
        let bytes = FIRST_BYTES_MAX.min(offsets.len() * BYTES_PER_OFFSET);
        Search { partition, wanted: offsets.into_iter().rev().collect(), from, end, bytes }
    }

    /// Resolves the wanted offsets that these fetched records cover.
    fn advance(&mut self, records: &Bytes, found: &mut Found) -> Step {
        let fetched_from = self.from;
        // A response may end in the middle of a batch.
        for (header, batch) in BatchIter::new(records).map_while(Result::ok) {
            let next = header.next_offset().0;
            let is_wanted = self.wanted.last().is_some_and(|offset| *offset < next);
            if is_wanted && !header.is_control() && !self.resolve(&header, &records.slice_ref(batch), found) {
                return Step::Stuck;
            }
            self.from = self.from.max(next);
        }

        let Some(&lowest) = self.wanted.last() else { return Step::Done };
        if self.from >= self.end {
            found.extend(self.wanted.drain(..).map(|offset| (offset, None)));
            return Step::Done;
        }
        if self.from == fetched_from {
            if self.bytes == ROUND_BYTES {
                return Step::Stuck;
            }
            self.bytes = ROUND_BYTES.min(self.bytes * GROWTH);
        }
        self.from = self.from.max(lowest);
        Step::Continue
    }

    /// Resolves the wanted offsets up to the batch's last record. Returns whether the batch is valid.
    fn resolve(&mut self, header: &BatchHeader, batch: &Bytes, found: &mut Found) -> bool {
        let has_append_time = header.timestamp_type() == TimestampType::LogAppend;
        let scanned = scan_records(header, batch, DECOMPRESSED_MAX, |record| {
            let offset = header.base_offset.0 + i64::from(record.offset_delta);
            let timestamp = if has_append_time { header.max_timestamp } else { record.timestamp };
            while let Some(wanted) = self.wanted.pop_if(|wanted| *wanted <= offset) {
                found.insert(wanted, (timestamp >= 0).then_some(timestamp));
            }
            if self.wanted.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        scanned.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::types::Offset;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    /// Returns the batches from the one with the search's offset on, as far as they fit its limit.
    fn fetched(log: &[(i64, Bytes)], search: &Search) -> Bytes {
        let mut records = Vec::new();
        for (_, batch) in log.iter().filter(|(next, _)| *next > search.from) {
            if records.len() + batch.len() > search.bytes {
                break;
            }
            records.extend_from_slice(batch);
        }
        records.into()
    }

    proptest! {
        #![proptest_config(norn_test_size::config(100))]

        /// Each batch follows a gap, has some records of one size, and may be a transaction marker.
        #[test]
        fn a_search_finds_the_first_record_at_or_after_each_offset(
            batches in vec((0..3i64, 1..4i64, 0..9000usize, any::<bool>()), 1..12),
            offsets in btree_set(0..60i64, 1..10),
        ) {
            let mut log = Vec::new();
            let mut timestamps = BTreeMap::new();
            let mut end = 0;
            for (gap, count, size, control) in batches {
                let base = end + gap;
                end = base + count;
                let record = |offset: i64| Record {
                    timestamp: offset * 7919 % 1000,
                    value: Some(vec![0; size].into()),
                    ..Record::default()
                };
                let records: Vec<Record> = (base..end).map(record).collect();
                if !control {
                    timestamps.extend((base..end).zip(records.iter().map(|record| record.timestamp)));
                }
                let options = BatchOptions { base_offset: Offset(base), control, ..BatchOptions::default() };
                log.push((end, build_batch(&records, options).unwrap()));
            }

            let offsets: BTreeSet<i64> = offsets.iter().map(|offset| offset % end).collect();
            let first_from = |offset: i64| timestamps.range(offset..).next().map(|(_, timestamp)| *timestamp);
            let expected: Found = offsets.iter().map(|offset| (*offset, first_from(*offset))).collect();
            let mut search = Search::new(("t".to_owned(), 0), offsets, end);
            let mut found = Found::new();
            let mut fetches = 1;
            while search.advance(&fetched(&log, &search), &mut found) == Step::Continue {
                fetches += 1;
                prop_assert!(fetches <= log.len() + 2, "only growing the limit takes a fetch without a batch");
            }
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_search_ends_if_the_leader_returns_no_records() {
        let mut search = Search::new(("t".to_owned(), 0), BTreeSet::from([3]), 9);
        let mut steps = (0..ROUNDS_MAX).map(|_| search.advance(&Bytes::new(), &mut Found::new()));
        assert_eq!(steps.find(|step| *step != Step::Continue), Some(Step::Stuck));
    }
}
