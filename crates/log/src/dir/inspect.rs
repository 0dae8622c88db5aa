//! Reads the recovery points of a data directory's logs and the frames of its journal, as the simulator does, without
//! replaying or changing anything.

use super::clean_shutdown;
use super::journal::entry::{self, Change, Entry, JournalFrame};
use super::journal::{replay_plan, ring_files};
use super::log_state::RecoveryPoint;
use crate::FilePosition;
use crate::frames::{self, Tail};
use bytes::Bytes;
use std::sync::Arc;

/// Splits the path of a file that records recovery points into its data directory and its name below that. `None` for
/// any other file.
pub fn data_directory_of(path: &str) -> Option<(&str, &str)> {
    let marker = path.strip_suffix(clean_shutdown::MARKER_FILE).and_then(|root| root.strip_suffix('/'));
    if let Some(root) = marker {
        return Some((root, clean_shutdown::MARKER_FILE));
    }
    let (above, _) = path.rsplit_once('/')?;
    let root = above.strip_suffix(ring_files::DIR)?.strip_suffix('/')?;
    Some((root, &path[root.len() + 1..]))
}

/// The recovery point of each log, by directory name, that startup would take from these files of a data directory. Each file is
/// given by its name, as [`data_directory_of`] returns it, and its content. Corrupt frames are skipped.
pub fn recorded_recovery_points(files: &[(&str, Bytes)]) -> Vec<(String, RecoveryPoint)> {
    let marker = files.iter().find(|(name, _)| *name == clean_shutdown::MARKER_FILE);
    let logs = match marker.and_then(|(_, bytes)| clean_shutdown::decode(bytes)) {
        Some(marker) => marker.closed.into_iter().chain(marker.unopened).collect(),
        None => {
            let mut found: Vec<(u64, JournalFrame)> = Vec::new();
            for (_, bytes) in files {
                read_ring_file(bytes, &mut found);
            }
            found.sort_by_key(|(sequence, _)| *sequence);
            found.dedup_by_key(|(sequence, _)| *sequence);
            replay_plan::plan(found).logs
        }
    };
    logs.into_iter().map(|(log, state)| (log.to_string(), state.flushed)).collect()
}

/// The segment bytes that consecutive journal frames describe. Logs are identified by their directory names.
#[derive(Debug, Default)]
pub struct JournalFrames {
    /// Sequence of the last frame.
    pub sequence: u64,
    /// The oldest frame that startup replays, if one of the frames is a checkpoint.
    pub live_from: Option<u64>,
    pub ranges: Vec<(Arc<str>, FilePosition, Bytes)>,
    pub deleted_logs: Vec<Arc<str>>,
}

impl JournalFrames {
    /// Decodes bytes that begin with a frame. Corrupt frames are skipped.
    pub fn decode(bytes: &Bytes) -> JournalFrames {
        let mut found = Vec::new();
        let mut decoded = JournalFrames::default();
        read_ring_file(bytes, &mut found);
        for (sequence, frame) in found {
            decoded.sequence = sequence;
            match frame {
                JournalFrame::Checkpoint { live_from, .. } => decoded.live_from = Some(live_from),
                JournalFrame::GroupCommit(entries) => {
                    for entry in entries {
                        decoded.add(entry);
                    }
                }
            }
        }
        decoded
    }

    fn add(&mut self, entry: Entry) {
        let Entry { log, change } = entry;
        match change {
            Change::Range { segment, position, bytes } => {
                self.ranges.push((log, FilePosition { segment, byte: position }, bytes.concat().into()));
            }
            Change::LogDeleted => self.deleted_logs.push(log),
            _ => {}
        }
    }
}

pub(super) fn read_ring_file(bytes: &Bytes, found: &mut Vec<(u64, JournalFrame)>) {
    let mut at = 0;
    loop {
        let scan = frames::scan(bytes, at, None);
        let decoded = scan.frames.into_iter();
        found.extend(decoded.filter_map(|frame| Some((frame.sequence, entry::decode(frame.payload)?.ok()?))));
        match scan.tail {
            Tail::Corrupt { next } => at = next,
            Tail::Clean | Tail::Torn | Tail::Newer { .. } => break,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::clean_shutdown::CleanShutdown;
    use crate::dir::journal::entry::tests::encode_group_commit;
    use crate::dir::log_state::tests::flushed;
    use norn_protocol::types::Offset;

    #[test]
    fn the_last_recovery_point_of_a_log_counts_and_garbage_is_skipped() {
        let point = |position| RecoveryPoint { segment: Offset(0), position, end: Offset(position as i64) };
        let frame = |sequence, position| {
            let entry = Entry { log: "t-0".into(), change: Change::Flushed(point(position)) };
            let pieces = encode_group_commit(&[entry]);
            let mut bytes = frames::header(sequence, &pieces).to_vec();
            for piece in &pieces {
                bytes.extend_from_slice(piece);
            }
            bytes
        };
        let first = [frame(1, 10), frame(2, 20)].concat();
        let mut files = vec![
            (".journal/0000", Bytes::from(frame(3, 30))),
            (".journal/0001", Bytes::from(first)),
            (".journal/0002", Bytes::from_static(&[0; 40])),
        ];
        assert_eq!(recorded_recovery_points(&files), [("t-0".to_owned(), point(30))]);
        assert_eq!(recorded_recovery_points(&[]), []);

        let unopened = [("t-0".into(), flushed(40))].into();
        let marker = CleanShutdown { next_sequence: 9, closed: Default::default(), unopened };
        files.push((clean_shutdown::MARKER_FILE, clean_shutdown::encode(&marker).concat().into()));
        assert_eq!(recorded_recovery_points(&files), [("t-0".to_owned(), point(40))]);
    }

    #[test]
    fn only_files_that_record_recovery_points_have_a_data_directory() {
        let apart = |path| data_directory_of(path);
        assert_eq!(apart("data/a/.journal/0003"), Some(("data/a", ".journal/0003")));
        assert_eq!(apart("data/a/.norn-clean-shutdown"), Some(("data/a", ".norn-clean-shutdown")));
        assert_eq!(apart("data/a/t-0/00000000000000000000.log"), None);
        assert_eq!(apart("data/a/.norn-clean-shutdown.tmp"), None);
        assert_eq!(apart("0003"), None);
    }
}
