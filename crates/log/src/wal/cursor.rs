//! Follows a growing WAL without a disk, for the simulator, which reads only what is durable.

use bytes::Bytes;

use super::{Record, segment};

/// The place in a WAL up to which its records were read.
#[derive(Debug)]
pub struct Cursor {
    file_name: String,
    position: u64,
    next_sequence: u64,
}

impl Cursor {
    /// The beginning of the WAL in a directory with these sorted names.
    pub fn at_start(names: &[&str]) -> Cursor {
        Cursor::at_segment(names.iter().copied().find_map(segment::parse_name).unwrap_or(1))
    }

    fn at_segment(first_sequence: u64) -> Cursor {
        Cursor { file_name: segment::file_name(first_sequence), position: 0, next_sequence: first_sequence }
    }

    /// The new records, up to a gap or a corrupt segment. `read` gives the content of a file from a position on, if it exists.
    pub fn advance(&mut self, read: &dyn Fn(&str, u64) -> Option<Bytes>) -> Vec<Record> {
        let mut records = vec![];
        while let Some(bytes) = read(&self.file_name, self.position) {
            let Ok(recovered) = segment::recover(self.next_sequence, &bytes, segment::Place::Last) else {
                break;
            };
            records.extend(recovered.records);
            self.position += recovered.end;
            self.next_sequence = recovered.next_sequence;

            let next = Cursor::at_segment(self.next_sequence);
            if self.position == 0 || recovered.torn.is_some() || read(&next.file_name, 0).is_none() {
                break;
            }
            *self = next;
        }
        records
    }
}
