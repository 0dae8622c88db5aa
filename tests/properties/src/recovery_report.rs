//! Properties of the reports that `norn metadata recover` reads.

use norn_core::recovery::{Plan, Report};

/// Any bytes are rejected, or are a report that reads back as written, and that gives a plan or an error.
pub fn recovery_report(input: &[u8]) {
    let Ok(report) = Report::decode(input) else { return };
    assert_eq!(Report::decode(report.encode().as_bytes()).ok().as_ref(), Some(&report));
    for is_forced in [false, true] {
        let plan = Plan::new(std::slice::from_ref(&report), is_forced);
        assert!(plan.is_err() || plan.is_ok_and(|plan| plan.recovery >= report.heard_of));
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::State;
    use norn_core::recovery::MetadataCopy;
    use norn_protocol::types::{NodeId, TopicId};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn report() -> impl Strategy<Value = Vec<u8>> {
        let number = || prop_oneof![0..3_u32, Just(u32::MAX)];
        let position = || prop_oneof![0..3_u64, Just(u64::MAX)];
        (number(), number(), position(), position()).prop_map(
            |(recovery, heard_of, last_term, last_index)| {
                let node = NodeId(1);
                let log_id = TopicId::NONE.0;
                let state = State::new();
                let initial_voters = [(node, log_id)].into();
                let voters = [(NodeId(2), log_id)].into();
                let metadata =
                    Some(MetadataCopy { recovery, initial_voters, voters, last_term, last_index, state });
                let cluster_id = "c".to_owned();
                let problems = vec![];
                let logs = vec![];
                let report =
                    Report { node, cluster_id, log_id, prepared_for: 0, heard_of, problems, logs, metadata };
                report.encode().into_bytes()
            },
        )
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_give_a_plan_or_an_error(nearly_right in nearly(report())) {
            recovery_report(&nearly_right);
        }
    }
}
