//! `share-acked`: when a leader confirms that records were accepted or rejected, its last completed state write marks them as
//! finished. Clients would notice a violation only if the leader failed before its next write.

use std::any::Any;
use std::collections::BTreeMap;

use norn_core::share::{AckType, Acks, Offsets};
use norn_core::share_state::Progress;
use norn_node::observation::ShareStep;

use super::Checked;
use crate::report::Finding;

/// The last completed write of each task of a share-partition.
#[derive(Default)]
pub(super) struct ShareCheck(BTreeMap<usize, Progress>);

impl ShareCheck {
    pub fn observe(&mut self, value: &dyn Any) -> Checked {
        match value.downcast_ref::<ShareStep>() {
            Some(ShareStep::Written { task, progress }) => {
                self.0.insert(*task, progress.clone());
                Ok(())
            }
            Some(ShareStep::Confirms { task, key, acks }) => {
                let written = self.0.entry(*task).or_default();
                let Some((offsets, kind)) = first_unstored(acks, written) else { return Ok(()) };
                let detail = format!(
                    "the leader of {key} confirmed the acknowledgement {kind:?} for {offsets:?}, but has \
                     persisted only {written:?}"
                );
                Err(Finding::new("share-acked", detail))
            }
            None => Ok(()),
        }
    }
}

/// Returns the first range that `acks` finish, but whose records a new leader would deliver again.
fn first_unstored(acks: &Acks, written: &Progress) -> Option<(Offsets, AckType)> {
    acks.iter().find(|(offsets, kind)| *kind != AckType::Release && written.lag(offsets) != Some(0))
}

#[cfg(test)]
mod tests {
    use norn_core::share_state::{DeliveryState, StateBatch};
    use norn_protocol::types::Offset;

    use super::*;

    #[test]
    fn an_acceptance_lies_below_the_stored_start_or_in_a_finished_batch() {
        let finished = StateBatch {
            first: Offset(7),
            last: Offset(8),
            state: DeliveryState::Archived,
            delivery_count: 0,
        };
        let written = Progress { start_offset: Some(Offset(5)), batches: vec![finished] };
        let may_confirm = |first: i64, last: i64, code: i8| {
            let acks = Acks::parse([(first, last, &[code][..])]).unwrap();
            first_unstored(&acks, &written).is_none()
        };
        assert!(may_confirm(2, 4, 1));
        assert!(may_confirm(7, 8, 1));
        assert!(may_confirm(5, 6, 2));
        assert!(!may_confirm(4, 5, 1));
        assert!(!may_confirm(8, 9, 3));
    }
}
