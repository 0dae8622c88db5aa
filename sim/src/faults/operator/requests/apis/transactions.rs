//! The requests that show transactions and producers, and the aborts that a partition must refuse.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_clients::workload::{requests, txn_plan};
use norn_core::group::partition_for;
use norn_core::metadata::Image;
use norn_core::txn::Transaction;
use norn_protocol::ErrorCode::*;

use super::draw::{TRANSACTIONS_TOPIC, UNKNOWN};
use super::groups::{at_coordinator, require_coordinators};
use super::witness::LastBatch;
use super::{Api, Case, DESCRIPTION, Draw, Expected, Needs, distinct, is_legal_name, partition_of, text};

const STATES: [&str; 6] = ["Empty", "Ongoing", "Ongoing", "PrepareCommit", "CompleteCommit", "CompleteAbort"];
/// Longer than any run, with any error of its clocks.
const YEAR_MS: i64 = 365 * 86_400_000;
const INVALID_PATTERN: &str = "(";

/// A transaction that a partition has described.
#[derive(Clone)]
pub struct OpenTransaction {
    topic: String,
    index: i32,
    producer: ProducerState,
}

impl Api for ListTransactionsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        if draw.image.topic_by_name(TRANSACTIONS_TOPIC).is_none() && !draw.is_odd() {
            return None;
        }
        let mut request =
            Self::default().with_state_filters(draw.filter_of(|| text(draw.mostly(&STATES, &[UNKNOWN]))));
        if !draw.notes.producer_ids.is_empty() {
            request.producer_id_filters =
                draw.filter_of(|| ProducerId(draw.mostly(&draw.notes.producer_ids, &[-1])));
        }
        if draw.version >= 1 && draw.is_odd() {
            request.duration_filter = YEAR_MS;
        }
        if draw.version >= 2 && draw.flag() {
            let id = draw.mostly(&draw.notes.ids, &[UNKNOWN.to_owned()]);
            let start: String = id.chars().take(3).collect();
            let pattern =
                draw.mostly(&[id, format!("{start}.*"), start, String::new()], &[INVALID_PATTERN.to_owned()]);
            request.transactional_id_pattern = Some(text(&pattern));
        }
        Some(request)
    }

    fn check(&self, response: &ListTransactionsResponse, case: &mut Case) {
        let is_invalid = self.transactional_id_pattern.as_deref() == Some(INVALID_PATTERN);
        if !case.expect("the listing", response.error_code, |_| {
            Expected::valid().must(is_invalid, InvalidRegularExpression)
        }) {
            return;
        }
        let unknown: Vec<_> =
            self.state_filters.iter().filter(|state| state.as_str() == UNKNOWN).cloned().collect();
        case.equal("the unknown states", &response.unknown_state_filters, &unknown);

        let row =
            |id: &str, producer: i64, state: &str| format!("{id} of producer {producer} in state {state}");
        let select = |ids: &BTreeMap<String, Transaction>| -> BTreeSet<String> {
            let chosen = ids.iter().filter(|(id, txn)| admits(self, id, txn));
            chosen.map(|(id, txn)| row(id, txn.producer.id.0, txn.state.name())).collect()
        };
        let sources: Vec<Vec<_>> =
            case.seen.transactions.values().map(|states| states.iter().map(select).collect()).collect();
        let found: Vec<_> = response
            .transaction_states
            .iter()
            .map(|txn| row(&txn.transactional_id, txn.producer_id.0, &txn.transaction_state))
            .collect();
        case.lists(&found, &sources);

        let queried: Vec<i32> = case.seen.transactions.keys().copied().collect();
        require_coordinators(case, TRANSACTIONS_TOPIC, &queried);
        for (id, txn) in case.seen.transactions.values().filter_map(|states| states.last()).flatten() {
            case.notes.ids.push(id.clone());
            case.notes.producer_ids.push(txn.producer.id.0);
        }
    }
}

fn admits(request: &ListTransactionsRequest, id: &str, txn: &Transaction) -> bool {
    let states = &request.state_filters;
    let producers = &request.producer_id_filters;
    let pattern = request.transactional_id_pattern.as_deref().unwrap_or_default();
    let is_named =
        pattern.strip_suffix(".*").map_or(pattern.is_empty() || pattern == id, |start| id.starts_with(start));
    // As in Kafka, an id that never began a transaction has run for longer than any duration.
    let is_old_enough = request.duration_filter < 0 || txn.started_at.0 < 0;
    is_named
        && is_old_enough
        && (states.is_empty() || states.iter().any(|state| state.as_str() == txn.state.name()))
        && (producers.is_empty() || producers.contains(&ProducerId(txn.producer.id.0)))
}

#[derive(Debug, PartialEq)]
struct TransactionRow {
    state: String,
    timeout_ms: i32,
    started_ms: i64,
    producer: i64,
    epoch: i16,
    partitions: Vec<(String, i32)>,
}

impl TransactionRow {
    fn new(txn: &Transaction) -> Self {
        Self {
            state: txn.state.name().to_owned(),
            timeout_ms: txn.timeout_ms,
            started_ms: txn.started_at.0,
            producer: txn.producer.id.0,
            epoch: txn.producer.epoch.0,
            partitions: txn.partitions.iter().map(|(topic, index)| (topic.to_string(), index.0)).collect(),
        }
    }
}

impl Api for DescribeTransactionsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let odd = [UNKNOWN.to_owned(), String::new()];
        Some(
            Self::default().with_transactional_ids(
                draw.some(|| TransactionalId(text(&draw.mostly(&draw.notes.ids, &odd)))),
            ),
        )
    }

    fn check(&self, response: &DescribeTransactionsResponse, case: &mut Case) {
        case.responds_to_each(
            response.transaction_states.iter().map(|txn| &txn.transactional_id),
            distinct(self.transactional_ids.iter()),
        );
        let node = case.node;
        let topic = case.seen.images.iter().find_map(|image| image.topic_by_name(TRANSACTIONS_TOPIC));
        let count = topic.map_or(1, |topic| topic.partition_count());
        for txn in &response.transaction_states {
            let id = txn.transactional_id.as_str();
            let rule = |image: &Image| {
                at_coordinator(image, TRANSACTIONS_TOPIC, id, node).must(id.is_empty(), InvalidRequest)
            };
            let exists = txn.error_code != TransactionalIdNotFound.code();
            if exists && !case.expect(id, txn.error_code, rule) {
                continue;
            }
            let mut partitions = vec![];
            for topic in &txn.topics {
                partitions.extend(topic.partitions.iter().map(|index| (topic.topic.to_string(), *index)));
            }
            let found = TransactionRow {
                state: txn.transaction_state.to_string(),
                timeout_ms: txn.transaction_timeout_ms,
                started_ms: txn.transaction_start_time_ms,
                producer: txn.producer_id.0,
                epoch: txn.producer_epoch,
                partitions,
            };
            let states = case.seen.transactions.get(&partition_for(id, count).0).into_iter().flatten();
            let known: Vec<_> = states.map(|ids| ids.get(id).map(TransactionRow::new)).collect();
            case.among(&format!("the transactional id {id}"), exists.then_some(found), &known);
        }
    }
}

impl Api for DescribeProducersRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let mut usual = vec![draw.live_topic()];
        usual.extend(
            txn_plan::TOPICS.into_iter().filter(|name| draw.partition_count(name) > 0).map(str::to_owned),
        );
        let name = draw.mostly(&usual, &[UNKNOWN.to_owned(), draw.illegal_name()]);
        let index = draw.partition(&name);
        draw.aim_at(&name, index);
        if draw.aim.is_none() {
            draw.needs = Some(Needs::Partitions);
        }
        Some(requests::describe_producers(&name, vec![index]))
    }

    fn check(&self, response: &DescribeProducersResponse, case: &mut Case) {
        let name = self.topics[0].name.as_str();
        let index = self.topics[0].partition_indexes[0];
        let results = || response.topics.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(results().map(|result| result.partition_index), [index]);
        case.is_tolerable = true;
        let Some(result) = results().next() else { return };
        let rule = |image: &Image| {
            Expected::valid()
                .must(!is_legal_name(name), InvalidTopicException)
                .must(partition_of(image, name, index).is_none(), UnknownTopicOrPartition)
        };
        if !case.expect(name, result.error_code, rule) {
            return;
        }

        // The batches of earlier leaders may be truncated.
        let epoch = partition_of(&case.seen.newest[0], name, index).map(|partition| partition.leader_epoch);
        for (id, last) in std::mem::take(&mut case.seen.producers) {
            if Some(last.leader_epoch) == epoch && last.at < case.complete_before {
                let found = result.active_producers.iter().find(|producer| producer.producer_id.0 == id);
                if !fits(found, &last) {
                    let detail = format!(
                        "producer {id} is described as {found:?}, but its last batch is {:?} at offset {}",
                        last.header, last.offset
                    );
                    case.report(DESCRIPTION, detail);
                }
            }
        }
        let open = result.active_producers.iter().find(|producer| producer.current_txn_start_offset >= 0);
        case.notes.open_transaction = open.map(|producer| OpenTransaction {
            topic: name.to_owned(),
            index,
            producer: producer.clone(),
        });
    }
}

/// Whether the description of a producer fits its last batch. Only a producer without an open transaction may have expired.
fn fits(found: Option<&ProducerState>, last: &LastBatch) -> bool {
    let header = &last.header;
    let is_open = header.is_transactional() && !header.is_control();
    let Some(found) = found else { return !is_open };
    let start = found.current_txn_start_offset;
    let has_right_start = if is_open { (0..=last.offset).contains(&start) } else { start == -1 };
    let has_right_sequence =
        header.is_control() || header.base_sequence.0 < 0 || found.last_sequence == header.last_sequence().0;
    has_right_start && has_right_sequence && found.producer_epoch == i32::from(header.producer_epoch.0)
}

impl Api for WriteTxnMarkersRequest {
    /// Each marker has one defect. Without an open transaction, it names a producer that does not exist.
    fn draw(draw: &mut Draw) -> Option<Self> {
        let nobody = ProducerState::default().with_producer_id(ProducerId(i64::MAX));
        let unknown = OpenTransaction { topic: draw.live_topic(), index: 0, producer: nobody };
        let OpenTransaction { mut topic, index, producer } =
            draw.notes.open_transaction.clone().unwrap_or(unknown);
        let epoch = producer.producer_epoch as i16;
        let mut marker = WritableTxnMarker::default()
            .with_producer_id(producer.producer_id)
            .with_producer_epoch(epoch)
            .with_coordinator_epoch(producer.coordinator_epoch);
        // A former epoch stays invalid only while the partition keeps the producer's batches.
        let keeps_producer =
            draw.notes.open_transaction.is_some() && draw.is_quiet && draw.setup.keeps_topics;
        match draw.rng.below(8) {
            0..=2 if keeps_producer => marker.producer_epoch = epoch - 1,
            3..=5 if keeps_producer && producer.coordinator_epoch >= 0 => marker.coordinator_epoch -= 1,
            0 => marker.producer_id = ProducerId(-1),
            1 => marker.producer_epoch = -1,
            2 | 3 => topic = draw.one(&[TRANSACTIONS_TOPIC, UNKNOWN]).to_owned(),
            _ => marker.transaction_result = true,
        }
        draw.aim_at(&topic, index);
        marker.topics.push(
            WritableTxnMarkerTopic::default()
                .with_name(topic_name(&topic))
                .with_partition_indexes(vec![index]),
        );
        Some(Self::default().with_markers(vec![marker]))
    }

    fn check(&self, response: &WriteTxnMarkersResponse, case: &mut Case) {
        let results =
            || response.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
        case.equal("the number of results", results().count(), 1);
        case.is_tolerable = true;
        for result in results() {
            case.expect("the marker", result.error_code, |_| Expected::valid().must_fail(true));
        }
    }
}
