//! Reads the logs on the brokers' disks, and records those that are left at the end.

use std::time::Duration;

use norn_clients::check::{DELETED_FILES_LINGER, Event, History};
use norn_env::clock;
use norn_env::sim::DiskCtl;
use norn_protocol::batch::{BatchError, BatchHeader, HEADER_LEN, verify_crc};
use norn_protocol::types::{Offset, TopicId};

use super::BrokerHost;

/// The position of a batch's length, which counts the bytes after it.
const LENGTH_AT: std::ops::Range<usize> = 8..12;
/// The positions of a batch's base offset, length and magic.
pub const FRAME_AT: [usize; 13] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 16];

/// The batches in the bytes of a segment, with their positions. The last may be incomplete. A batch whose header a flipped bit has
/// made invalid is left out, and does not hide those after it. A batch with a flipped bit in [`FRAME_AT`] gets its original header.
pub fn stored_batches(bytes: &[u8]) -> Vec<(usize, BatchHeader)> {
    let mut found: Vec<(usize, BatchHeader)> = vec![];
    let mut at = 0;
    while let Some(rest) = bytes.get(at..) {
        let before = found.last().filter(|(start, last)| start + last.total_len() == at);
        let original =
            before.and_then(|(start, last)| original_header(rest, last.next_offset(), &bytes[*start..at]));
        if let Some(header) = original {
            found.push((at, header));
            at += header.total_len();
            continue;
        }
        match BatchHeader::parse(rest) {
            Ok(header) => found.push((at, header)),
            Err(BatchError::BadCount(_) | BatchError::BadOffsetDelta(_)) => {}
            Err(_) => break,
        }
        at += LENGTH_AT.end + u32::from_be_bytes(rest[LENGTH_AT].try_into().expect("four bytes")) as usize;
    }
    found
}

/// The header that `bytes` began with before a bit of its frame flipped, if one has. The batch `before` ends at the offset `expected`.
fn original_header(bytes: &[u8], expected: Offset, before: &[u8]) -> Option<BatchHeader> {
    let stored = *bytes.first_chunk::<HEADER_LEN>()?;
    let in_place = |bytes: &[u8], offset: Offset| {
        BatchHeader::parse(bytes).ok().filter(|header| header.base_offset == offset)
    };
    let is_intact = in_place(bytes, expected).is_some_and(|header| {
        let after = bytes.get(header.total_len()..).unwrap_or_default();
        in_place(after, header.next_offset()).is_some() || verify_crc(bytes).is_ok()
    });
    if is_intact || verify_crc(before).is_err() {
        return None;
    }

    (0..8 * FRAME_AT.len()).find_map(|bit| {
        let mut restored = stored;
        restored[FRAME_AT[bit / 8]] ^= 1 << (bit % 8);
        let header = in_place(&restored, expected)?;
        let batch = [&restored[..], bytes.get(HEADER_LEN..header.total_len())?].concat();
        verify_crc(&batch).is_ok().then_some(header)
    })
}

/// Waits until the files of deleted topics are or must have been removed, and records the remaining logs. `began` is the
/// virtual time at which the history started.
pub async fn record_logs(brokers: &[BrokerHost], history: &History, began: Duration) {
    let mut deleted = None;
    let mut ids = vec![];
    history.with(|events| {
        for event in events {
            if let Event::DeleteTopicAcked { id, at, .. } = event {
                deleted = deleted.max(Some(*at));
                ids.push(TopicId(*id).to_string());
            }
        }
    });

    let Some(deleted) = deleted else { return };
    let removed_after = brokers.iter().map(removed_after).max().unwrap_or_default();
    let restarts = brokers.iter().flat_map(BrokerHost::restarts).map(|at| at.saturating_sub(began));
    let last = restarts.chain([deleted]).max().unwrap_or_default();
    let due = last + removed_after + DELETED_FILES_LINGER + Duration::from_secs(1);
    while history.now() < due && brokers.iter().flat_map(logs).any(|(_, id)| ids.contains(&id)) {
        clock::sleep(Duration::from_secs(1)).await;
    }
    let logs = brokers.iter().flat_map(logs).collect();
    history.record(Event::OnDisk { logs, removed_after, at: history.now() });
}

fn removed_after(broker: &BrokerHost) -> Duration {
    broker.duration("log.segment.delete.delay.ms", 60_000)
}

/// The directories of all logs of a broker, with the topics' ids.
pub(super) fn logs(broker: &BrokerHost) -> Vec<(String, String)> {
    let disks = DiskCtl::current();
    let mut logs = vec![];
    for file in disks.files(broker.key) {
        let Some(dir) = file.path.strip_suffix("/partition.metadata") else { continue };
        // A starting broker keeps a log as a stray if a snapshot has replaced the record of its topic's deletion.
        if dir.ends_with("-stray") {
            continue;
        }
        logs.push((dir.to_owned(), topic_id(broker.key, dir)));
    }
    logs
}

/// The topic id of a log, from the `partition.metadata` in its directory.
pub fn topic_id(node: u64, dir: &str) -> String {
    let bytes = DiskCtl::current().read_raw(node, &format!("{dir}/partition.metadata"), 0, 256);
    let text = String::from_utf8_lossy(&bytes);
    text.lines().find_map(|line| line.strip_prefix("topic_id: ")).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};

    use super::*;

    #[test]
    fn a_flipped_frame_is_read_as_it_was_written() {
        let batches = [0, 1, 2].map(|base| {
            let options = BatchOptions { base_offset: Offset(base), ..BatchOptions::default() };
            build_batch(&[Record::default()], options).unwrap()
        });
        let intact = batches.concat();
        for bit in 0..8 * FRAME_AT.len() {
            let mut bytes = intact.clone();
            bytes[batches[0].len() + FRAME_AT[bit / 8]] ^= 1 << (bit % 8);
            assert_eq!(stored_batches(&bytes), stored_batches(&intact), "bit {bit}");
        }
    }

    #[test]
    fn a_flipped_bit_hides_no_later_batch() {
        let batch = build_batch(&[Record::default()], BatchOptions::default()).unwrap();
        for bit in 8 * 17..8 * HEADER_LEN {
            let mut bytes = batch.repeat(2);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(stored_batches(&bytes).last().map(|(at, _)| *at), Some(batch.len()), "bit {bit}");
        }
    }
}
