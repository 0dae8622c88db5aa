//! Checks in debug builds that the limits of a ShareFetch hold across all its partitions.

use norn_coordinators::share::Want;
use norn_core::share::count;
use norn_protocol::fetch::Part;

use super::results::TopicResults;

/// Checks the records of a response against the limits of its request.
pub(in crate::api) fn check_deliveries(want: &Want, topics: &[TopicResults]) {
    let mut partitions = 0;
    let mut records = 0;
    let mut bytes = 0;
    let mut largest = 0;
    let mut is_apart = false;
    for (_, response) in topics.iter().flat_map(|(_, responses)| responses) {
        let delivery = &response.delivery;
        let acquired: usize = delivery.acquired.iter().map(|(offsets, _)| count(offsets)).sum();
        assert!(
            acquired == 0 || response.error.is_none(),
            "a partition with acquired records must not have an error"
        );
        partitions += usize::from(acquired > 0);
        records += acquired;
        bytes += delivery.batches.iter().map(Part::len).sum::<u64>();
        largest = acquired.max(largest);
        is_apart |= delivery.is_apart;
    }

    assert!(
        !want.is_record_limit || records <= want.records_max,
        "in record-limit mode, a response must not exceed max_records"
    );
    if partitions > 1 {
        assert!(!is_apart, "records near the delivery limit must be sent in a response of their own");
        assert!(bytes <= want.bytes_max, "only the first batch may exceed max_bytes");
        assert!(
            records - largest < want.records_max,
            "no further partition may be read once max_records is reached"
        );
    }
}
