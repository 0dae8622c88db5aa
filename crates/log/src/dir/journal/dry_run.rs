//! Follows the writes to a journal, and tells the simulator what their replay would do to a live log. Pure.
//!
//! The segments of a live log contain every append, if their tails count. So a replay must change nothing, and must miss no flushed record.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::types::Offset;

use super::entry::{Entry, JournalFrame};
use super::replay_plan::{FileOperation, ReplayPlan};
use crate::dir::inspect::read_ring_file;
use crate::dir::log_state::LogStates;
use crate::numbered_name;
use crate::segment::LOG_SUFFIX;

/// The frames of one process that startup would replay.
#[derive(Default)]
pub struct JournalDryRun {
    /// The entries of each log, with the sequences of their frames.
    entries: BTreeMap<Arc<str>, Vec<(u64, Entry)>>,
    checkpoint: LogStates,
    checkpoint_sequence: u64,
}

impl JournalDryRun {
    /// Adds the frames of a write.
    pub fn add(&mut self, bytes: &Bytes) {
        let mut frames = vec![];
        read_ring_file(bytes, &mut frames);
        for (sequence, frame) in frames {
            self.add_frame(sequence, frame);
        }
    }

    fn add_frame(&mut self, sequence: u64, frame: JournalFrame) {
        match frame {
            JournalFrame::Checkpoint { live_from, logs } => {
                self.checkpoint = logs;
                self.checkpoint_sequence = sequence;
                for entries in self.entries.values_mut() {
                    entries.retain(|(sequence, _)| *sequence >= live_from);
                }
            }
            JournalFrame::GroupCommit(entries) => {
                for entry in entries {
                    self.entries.entry(entry.log.clone()).or_default().push((sequence, entry));
                }
            }
        }
    }

    fn plan(&self, log: &str) -> ReplayPlan {
        let entries = self.entries.get(log).map(Vec::as_slice).unwrap_or_default();
        let older = entries.partition_point(|(sequence, _)| *sequence < self.checkpoint_sequence);
        let mut plan = ReplayPlan::default();
        for (_, entry) in &entries[..older] {
            plan.entry(entry.clone());
        }

        plan.logs.clear();
        if let Some(state) = self.checkpoint.get(log) {
            plan.logs.insert(log.into(), state.clone());
        }
        for (_, entry) in &entries[older..] {
            plan.entry(entry.clone());
        }
        plan
    }

    /// Describes how a replay contradicts the log in the directory `log`, if it does. `read` gives the content of a file there.
    pub fn contradiction(
        &self,
        log: &str,
        end: Offset,
        read: &dyn Fn(&str) -> Option<Bytes>,
    ) -> Option<String> {
        let read_segment = |base: Offset| read(&numbered_name::format("", base.0 as u64, LOG_SUFFIX));
        let plan = self.plan(log);
        for ((_, base), operations) in &plan.segments {
            let Some(live) = read_segment(*base) else { continue };
            if let Some(byte) = operations.iter().find_map(|operation| changed_from(operation, &live)) {
                return Some(format!(
                    "segment {base} has {} bytes, and would change from byte {byte} on",
                    live.len()
                ));
            }
        }

        let flushed = plan.logs.get(log)?.flushed;
        let is_short =
            read_segment(flushed.segment).is_some_and(|live| (live.len() as u64) < flushed.position);
        (is_short || flushed.end > end)
            .then(|| format!("the log ends at offset {end}, and does not reach {flushed:?}"))
    }
}

/// The first position at which the operation would change a file with this content.
fn changed_from(operation: &FileOperation, live: &[u8]) -> Option<u64> {
    match operation {
        FileOperation::Write { position, bytes } => {
            let present = live.get(*position as usize..).unwrap_or_default();
            if present.starts_with(bytes) {
                return None;
            }
            let equal = present.iter().zip(bytes).take_while(|(present, copied)| present == copied).count();
            Some(position + equal as u64)
        }
        FileOperation::Truncate { len } => (*len < live.len() as u64).then_some(*len),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::journal::entry::Change;
    use crate::dir::log_state::RecoveryPoint;
    use crate::durability::FileChange;

    fn commit(change: Change) -> JournalFrame {
        JournalFrame::GroupCommit(vec![Entry { log: "t-0".into(), change }])
    }

    /// Whether a log with one record in each of these bytes survives the replay.
    fn keeps(journal: &JournalDryRun, live: &'static str) -> bool {
        journal.contradiction("t-0", Offset(live.len() as i64), &|_| Some(Bytes::from(live))).is_none()
    }

    #[test]
    fn a_truncation_must_be_recorded_before_and_after_the_file_changes() {
        let segment = Offset::ZERO;
        let mut journal = JournalDryRun::default();
        journal.add_frame(1, commit(Change::Range { segment, position: 0, bytes: vec!["ab".into()] }));
        assert!(keeps(&journal, "abc"));
        assert!(!keeps(&journal, "a"));

        journal
            .add_frame(2, commit(Change::File(FileChange::Truncating { segment, len: 1, end: Offset(1) })));
        assert!(keeps(&journal, "a"));
        assert!(!keeps(&journal, "ax"));

        journal.add_frame(3, commit(Change::File(FileChange::Truncated { segment, len: 1, end: Offset(1) })));
        assert!(keeps(&journal, "ax"));
    }

    #[test]
    fn a_recovery_point_counts_until_a_checkpoint_replaces_it() {
        let point = RecoveryPoint { segment: Offset::ZERO, position: 2, end: Offset(2) };
        let mut journal = JournalDryRun::default();
        journal.add_frame(1, commit(Change::Flushed(point)));
        assert!(keeps(&journal, "ab"));
        assert!(!keeps(&journal, "a"));

        journal.add_frame(2, JournalFrame::Checkpoint { live_from: 1, logs: LogStates::new() });
        assert!(keeps(&journal, "a"));
    }
}
