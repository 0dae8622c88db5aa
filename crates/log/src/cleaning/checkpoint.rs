//! The content of a log's `cleaner-checkpoint`: how far the log is cleaned, and what a later pass must know. Pure.

use std::fmt::Write as _;

use norn_protocol::types::{LeaderEpoch, Offset};

pub(crate) const CLEANER_FILE: &str = "cleaner-checkpoint";
const VERSION: &str = "0";

/// The durable state of a log's compaction. The default is that of a log that was never cleaned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CleanerCheckpoint {
    /// The cleaned offset: below it, no record is followed by another with its key, and none belongs to a transaction.
    pub cleaned: Offset,
    /// The end of the range that compaction may have touched. Records below this offset may be rewritten, or may have superseded
    /// others. They are committed and durable, and are never truncated.
    pub reach: Offset,
    /// The first tombstone or marker that waits for its removal.
    pub first_removable: Option<Offset>,
    /// The offsets up to which all replicas have compacted, in ascending order, each with the time of that observation in Unix ms.
    pub passed: Vec<(Offset, i64)>,
    pub notes: ReplicaNotes,
    /// The generations that the last pass has left below the cleaned offset, each with the base offset from which it applies.
    pub(crate) generations: Vec<(Offset, u64)>,
    /// Set while the log is being emptied: its new start offset. After a crash, recovery completes the operation.
    pub(crate) restart_at: Option<Offset>,
}

/// A replica's knowledge of compaction on the other replicas. The caller computes it. The log stores it, and uses
/// `everywhere` to decide how far a replica must have compacted before it can supply a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaNotes {
    /// The offset below which the log that this one was copied from may have been compacted.
    pub sparse_end: Offset,
    /// The lowest cleaned offset of all replicas.
    pub everywhere: Offset,
    /// The last unclean election that the log has accounted for.
    pub copied_in: LeaderEpoch,
}

impl Default for ReplicaNotes {
    fn default() -> ReplicaNotes {
        ReplicaNotes { sparse_end: Offset::ZERO, everywhere: Offset::ZERO, copied_in: LeaderEpoch::NONE }
    }
}

impl CleanerCheckpoint {
    /// The file's text: a version, then lines of a name and numbers.
    pub fn encode(&self) -> Vec<u8> {
        let CleanerCheckpoint { cleaned, reach, first_removable, passed, notes, generations, restart_at } =
            self;
        let ReplicaNotes { sparse_end, everywhere, copied_in } = notes;
        let mut text =
            format!("{VERSION}\ncleaned {cleaned} {reach}\nreplicas {sparse_end} {everywhere} {copied_in}\n");
        for (name, offset) in [("removable", first_removable), ("restart", restart_at)] {
            if let Some(offset) = offset {
                let _ = writeln!(text, "{name} {offset}");
            }
        }
        for (offset, time_ms) in passed {
            let _ = writeln!(text, "passed {offset} {time_ms}");
        }
        for (base, generation) in generations {
            let _ = writeln!(text, "generation {base} {generation}");
        }
        text.into_bytes()
    }

    /// Returns whether the last pass has replaced the segment with this base offset and generation.
    pub(crate) fn has_replaced(&self, base: Offset, generation: u64) -> bool {
        let from = self.generations.partition_point(|(first, _)| *first <= base);
        base < self.cleaned && self.generations[..from].last().is_some_and(|(_, left)| generation < *left)
    }

    /// Decodes the text of [`CleanerCheckpoint::encode`]; `None` if it is invalid.
    pub fn decode(text: &[u8]) -> Option<CleanerCheckpoint> {
        let mut lines = std::str::from_utf8(text).ok()?.lines();
        if lines.next()? != VERSION {
            return None;
        }

        let offset = |word: &str| word.parse::<i64>().ok().filter(|offset| *offset >= 0).map(Offset);
        let mut found = CleanerCheckpoint::default();
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["cleaned", cleaned, reach] => {
                    found.cleaned = offset(cleaned)?;
                    found.reach = offset(reach)?;
                }
                ["replicas", sparse_end, everywhere, epoch] => {
                    let sparse_end = Offset(sparse_end.parse().ok()?);
                    let everywhere = Offset(everywhere.parse().ok()?);
                    found.notes =
                        ReplicaNotes { sparse_end, everywhere, copied_in: LeaderEpoch(epoch.parse().ok()?) };
                }
                ["removable", first] => found.first_removable = Some(offset(first)?),
                ["restart", start] => found.restart_at = Some(offset(start)?),
                ["passed", up_to, time_ms] => found.passed.push((offset(up_to)?, time_ms.parse().ok()?)),
                ["generation", base, number] => found.generations.push((offset(base)?, number.parse().ok()?)),
                _ => return None,
            }
        }
        let rises = found.passed.is_sorted_by(|earlier, later| earlier.0 < later.0);
        let is_valid = rises && found.cleaned <= found.reach;
        is_valid.then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_read_back() {
        let notes = ReplicaNotes { sparse_end: Offset(90), everywhere: Offset(8), copied_in: LeaderEpoch(4) };
        let full = CleanerCheckpoint {
            cleaned: Offset(10),
            reach: Offset(20),
            first_removable: Some(Offset(3)),
            passed: vec![(Offset(5), 1000), (Offset(8), 900)],
            notes,
            generations: vec![(Offset(0), 3), (Offset(7), 1)],
            restart_at: Some(Offset(0)),
        };
        let text = "0\ncleaned 10 20\nreplicas 90 8 4\nremovable 3\nrestart 0\npassed 5 1000\npassed 8 900\n\
                    generation 0 3\ngeneration 7 1\n";
        assert_eq!(full.encode(), text.as_bytes());

        let replaced = [(4, 2), (4, 3), (7, 0), (7, 1), (10, 0)]
            .map(|(base, generation)| full.has_replaced(Offset(base), generation));
        assert_eq!(replaced, [true, false, true, false, false]);
        for checkpoint in [full, CleanerCheckpoint::default()] {
            assert_eq!(CleanerCheckpoint::decode(&checkpoint.encode()), Some(checkpoint));
        }
    }
}
