//! Provides records for other replicas. Those that are read from the log are verified before they leave.

use bytes::Bytes;
use norn_core::replica::EpochEnd;
use norn_log::ReadError;
use norn_node::peers::Piece;
use norn_protocol::{
    batch::{BatchIter, empty_batch},
    types::{Offset, Sequence},
};

use super::{links::Records, tail::next_pieces};

/// The maximum number of bytes per read, unless a single batch is larger.
const RECORDS_MAX: u64 = 1 << 20;

/// Like [`read_up_to`], but reads from the leader's in-memory tail, if that has the next records.
pub(super) fn from_tail(records: &Records, prev: EpochEnd, bytes_max: u64) -> Option<(Vec<Piece>, EpochEnd)> {
    let is_small = norn_env::buggify!("kept records are replicated in small parts");
    let bytes_max = if is_small { 1 } else { bytes_max.min(RECORDS_MAX) };
    let next = next_pieces(&records.chunks, prev, bytes_max)?;
    if records.log.is_truncated() {
        return None;
    }
    Some(next)
}

/// The next batches after `prev`, and the position after them. `None` if there are none now.
pub(crate) async fn read_batches(
    records: &Records,
    prev: EpochEnd,
) -> Result<Option<(Bytes, EpochEnd)>, ReadError> {
    read_up_to(records, prev, RECORDS_MAX).await
}

/// Like [`read_batches`], but reads at most `bytes_max` unless the first batch is larger.
pub(super) async fn read_up_to(
    records: &Records,
    prev: EpochEnd,
    bytes_max: u64,
) -> Result<Option<(Bytes, EpochEnd)>, ReadError> {
    let Records { log, limit, .. } = records;
    let is_small = norn_env::buggify!("records are replicated in small parts");
    let bytes_max = if is_small { 1 } else { bytes_max.min(RECORDS_MAX) };
    // A corrupt batch would make the follower close the connection, which other partitions use too.
    let read = log.read_verified(prev.end, bytes_max, *limit).await;
    match read {
        // A broker that has become a follower may truncate its log while messages from its time as leader are still queued.
        _ if log.is_truncated() => Ok(None),
        Ok(Some(batches)) => Ok(end_of(&batches).map(|last| (beginning_at(prev.end, batches), last))),
        // Retention has deleted them in the meantime.
        Ok(None) | Err(ReadError::OutOfRange { .. }) => Ok(None),
        Err(cause) => Err(cause),
    }
}

/// The first of these batches, and the position after it.
pub(super) fn first_batch(batches: &Bytes) -> Option<(Bytes, EpochEnd)> {
    let (_, batch) = BatchIter::new(batches).next()?.ok()?;
    Some((batches.slice(..batch.len()), end_of(batch)?))
}

/// The position after the last of these batches.
fn end_of(batches: &[u8]) -> Option<EpochEnd> {
    let (header, _) = BatchIter::new(batches).map_while(Result::ok).last()?;
    Some(EpochEnd { epoch: header.leader_epoch, end: header.next_offset() })
}

/// Shortens an empty first batch that begins before `offset`. Compaction has merged several batches into it, and the other
/// replica already has some of them.
fn beginning_at(offset: Offset, batches: Bytes) -> Bytes {
    let first = BatchIter::new(&batches).next().and_then(Result::ok).map(|(header, _)| header);
    let Some(first) = first.filter(|first| first.is_empty() && first.base_offset < offset) else {
        return batches;
    };
    norn_env::sometimes!("empty batch shortened for another replica");
    // Without a producer, the field may have the epoch of a mirror's source, which the next leader needs to find a divergence.
    let note = if first.producer_id.is_some() { Sequence::NONE } else { first.base_sequence };
    let mut shortened = Vec::with_capacity(batches.len());
    empty_batch(offset, first.next_offset(), first.leader_epoch).write_detached(note.0, &mut shortened);
    shortened.extend_from_slice(&batches[first.total_len()..]);
    shortened.into()
}

#[cfg(test)]
mod tests {
    use norn_env::disk::Disk;
    use norn_log::{
        LogConfig, LogId,
        dir::{DirConfig, LogDir},
    };
    use norn_protocol::{
        batch::{Batch, BatchOptions, Record, build_batch},
        types::{LeaderEpoch, TopicId},
    };

    use super::*;

    #[test]
    fn an_empty_batch_is_sent_from_where_the_other_replica_ends() {
        let empty = |first, next| empty_batch(Offset(first), Offset(next), LeaderEpoch(3)).bytes;
        let stored = Bytes::from([empty(10, 50), empty(50, 60)].concat());
        assert_eq!(beginning_at(Offset(10), stored.clone()), stored);
        assert_eq!(beginning_at(Offset(30), stored), [empty(30, 50), empty(50, 60)].concat());
        let records = build_batch(&[Record::default(), Record::default()], BatchOptions::default()).unwrap();
        assert_eq!(beginning_at(Offset(1), records.clone()), records);
    }

    #[test]
    fn a_shortened_batch_of_a_mirror_keeps_the_epoch_of_the_source() {
        let source_epoch = 5;
        let copied = |first| {
            let mut bytes = vec![];
            empty_batch(Offset(first), Offset(7), LeaderEpoch(3)).write_detached(source_epoch, &mut bytes);
            Bytes::from(bytes)
        };
        assert_eq!(beginning_at(Offset(6), copied(2)), copied(6));
    }

    #[test]
    fn messages_of_a_former_leadership_carry_no_records_of_the_next_leader() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        norn_env::testing::run(move || async move {
            let (dir, _task) = LogDir::open(Disk::open(&path).unwrap(), DirConfig::default()).await.unwrap();
            let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId::NONE };
            let (mut log, _) = dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await.unwrap();
            let batch = || {
                let bytes = build_batch(&[Record::default()], BatchOptions::default()).unwrap();
                Batch::split_all(bytes).unwrap().remove(0)
            };
            for offset in 0..3 {
                log.append(&[(batch(), Offset(offset))], LeaderEpoch(5), None).await.unwrap();
            }

            let records =
                Records { log: log.view(), limit: log.position_of(log.end()), chunks: Default::default() };
            let prev = EpochEnd { epoch: LeaderEpoch(5), end: Offset(2) };
            assert!(read_batches(&records, prev).await.unwrap().is_some());
            log.truncate_to(Offset(2)).await.unwrap();
            log.append(&[(batch(), Offset(2))], LeaderEpoch(6), None).await.unwrap();
            assert!(read_batches(&records, prev).await.unwrap().is_none());
        });
    }
}
