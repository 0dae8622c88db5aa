//! Rewrites the responses of a source into those that Kafka could give for the same log. This module performs no I/O.

use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use norn_protocol::batch::Batch;

/// The newest versions of Kafka 2.8. Earlier releases have no topic ids, by which the checks find the original of a copy.
const OLD_VERSIONS: [(ApiKey, i16); 7] = [
    (ApiKey::Fetch, 12),
    (ApiKey::ListOffsets, 6),
    (ApiKey::Metadata, 11),
    (ApiKey::OffsetFetch, 7),
    (ApiKey::DescribeGroups, 5),
    (ApiKey::ListGroups, 4),
    (ApiKey::DescribeAcls, 2),
];

pub(super) fn lower_versions(response: &mut ApiVersionsResponse) {
    for api in &mut response.api_keys {
        if let Some((_, newest)) = OLD_VERSIONS.iter().find(|(key, _)| *key as i16 == api.api_key) {
            api.max_version = api.max_version.min(*newest);
        }
    }
}

/// Lists aborted transactions in the order of their markers. Only `percent` of the bytes after the first batch remain. So the last batch
/// may be incomplete, and the list may have more transactions than the records need.
pub(super) fn rewrite_records(data: &mut PartitionData, percent: usize) {
    let Some(records) = &mut data.records else { return };
    let Ok(batches) = Batch::split_all(records.clone()) else { return };
    if let Some(aborted) = &mut data.aborted_transactions {
        aborted.sort_by_key(|transaction| marker_index(&batches, transaction));
    }

    // A truncation could hide a corrupt base offset.
    if batches.array_windows().any(|[one, next]| one.header.next_offset() != next.header.base_offset) {
        return;
    }
    let Some(first) = batches.first() else { return };
    let first_len = first.bytes.len();
    let kept_len = first_len + (records.len() - first_len) * percent / 100;
    records.truncate(kept_len);
}

/// The index of the batch that ends the transaction, or the number of batches if it ends later.
fn marker_index(batches: &[Batch], transaction: &AbortedTransaction) -> usize {
    let is_marker = |batch: &Batch| {
        batch.header.is_control()
            && batch.header.producer_id.0 == transaction.producer_id.0
            && batch.header.base_offset.0 >= transaction.first_offset
    };
    batches.iter().position(is_marker).unwrap_or(batches.len())
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{EndMarker, empty_batch};
    use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

    use super::*;

    fn empty(from: i64, to: i64) -> Vec<u8> {
        empty_batch(Offset(from), Offset(to), LeaderEpoch(0)).bytes.to_vec()
    }

    fn abort(producer: i64, offset: i64) -> Vec<u8> {
        let marker = EndMarker {
            producer_id: ProducerId(producer),
            producer_epoch: ProducerEpoch(0),
            is_commit: false,
            coordinator_epoch: LeaderEpoch(0),
        };
        marker.batch(0).patched(Offset(offset), LeaderEpoch(0), None).concat()
    }

    fn rewritten(batches: &[Vec<u8>], percent: usize) -> Vec<u8> {
        let mut data = PartitionData::default().with_records(Some(batches.concat().into()));
        rewrite_records(&mut data, percent);
        data.records.unwrap().to_vec()
    }

    #[test]
    fn the_first_batch_stays_whole() {
        let batches = [abort(1, 3), empty(4, 9)];
        assert_eq!(rewritten(&batches, 100), batches.concat());
        assert_eq!(rewritten(&batches, 50).len(), abort(1, 3).len() + empty(4, 9).len() / 2);
        assert_eq!(rewritten(&batches, 0), abort(1, 3));
    }

    #[test]
    fn a_misplaced_batch_passes_unchanged() {
        let batches = [empty(0, 3), abort(1, 7), abort(1, 4)];
        assert_eq!(rewritten(&batches, 0), batches.concat());
    }

    #[test]
    fn aborted_transactions_follow_their_markers() {
        let begun = |at: i64| AbortedTransaction::default().with_producer_id(at.into()).with_first_offset(at);
        let mut data = PartitionData::default()
            .with_records(Some([abort(3, 4), abort(2, 5)].concat().into()))
            .with_aborted_transactions(Some([1, 2, 3].map(begun).to_vec()));
        rewrite_records(&mut data, 100);
        assert_eq!(data.aborted_transactions.unwrap(), [3, 2, 1].map(begun));
    }
}
