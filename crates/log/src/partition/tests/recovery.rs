//! Opens logs again: after a clean shutdown, after a crash, with files missing or corrupt.

use super::*;

async fn filled(root: &Path, batches: i64) -> PartitionLog {
    let (mut log, _) = open(root, &small(), None).await;
    for n in 0..batches {
        append_synced(&mut log, 1 + n % 3, 60, 0).await;
    }
    log
}

#[test]
fn a_start_after_a_clean_shutdown_scans_nothing() {
    run(|root| async move {
        let log = filled(&root, 40).await;
        let end = log.close().await.unwrap();
        let (log, report) = open(&root, &small(), None).await;
        assert_eq!(report, Recovered::default());
        assert_eq!((log.end(), log.flushed_offset()), (end, end));
        assert_eq!(offsets_from(&log, 0, 600).await, (0..end.0).collect::<Vec<_>>());
    });
}

#[test]
fn batches_of_a_closed_segment_that_belong_to_the_next_one_are_truncated() {
    run(|root| async move {
        let mut log = filled(&root, 2).await;
        let next = log.end().0;
        log.roll().await.unwrap();
        append_synced(&mut log, 1, 60, 0).await;
        log.close().await.unwrap();
        let own = read_raw(&root, &segment_name(0)).await;
        write_raw(
            &root,
            &segment_name(0),
            [own.clone(), read_raw(&root, &segment_name(next)).await].concat(),
        )
        .await;

        let (log, _) = open(&root, &small(), None).await;
        assert_eq!(offsets_from(&log, 0, 600).await, (0..=next).collect::<Vec<_>>());
        assert_eq!(read_raw(&root, &segment_name(0)).await, own);
    });
}

#[test]
fn the_seal_of_a_segment_that_has_lost_its_end_is_removed() {
    run(|root| async move {
        // With a single index entry, only the seal tells of the lost batch.
        let config = LogConfig { index_interval_bytes: 1 << 20, ..small() };
        let (mut log, _) = open(&root, &config, None).await;
        append_synced(&mut log, 1, 60, 0).await;
        append(&mut log, 1, 60, 0).await;
        log.close().await.unwrap();
        let index = segment_name(0).replace(".log", ".index");
        assert!(!read_raw(&root, &index).await.is_empty());
        resize(&root, &segment_name(0), -1).await;
        let (log, _) = open(&root, &config, Some(1)).await;
        assert_eq!(log.end(), Offset(1));
        assert!(read_raw(&root, &index).await.is_empty());
    });
}

#[test]
fn an_empty_log_is_opened_again() {
    run(|root| async move {
        open(&root, &small(), None).await.0.close().await.unwrap();
        let (log, report) = open(&root, &small(), None).await;
        assert_eq!((log.end(), report.created), (Offset(0), false));
        drop(log);
        let (mut log, _) = open(&root, &small(), Some(0)).await;
        append_synced(&mut log, 1, 10, 0).await;
    });
}

#[test]
fn a_log_continues_after_each_kind_of_start() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        for n in 0..12 {
            for _ in 0..7 {
                append_synced(&mut log, 2, 60, n).await;
            }

            let end = log.end().0;
            let point = match n % 3 {
                0 => {
                    log.close().await.unwrap();
                    None
                }
                1 => Some(end),
                _ => Some(end / 2),
            };
            log = open(&root, &small(), point).await.0;
            assert_eq!(log.end().0, end);
            assert_eq!(offsets_from(&log, 0, 500).await, (0..end).collect::<Vec<_>>());
        }
        assert_eq!(log.epochs().len(), 12);
    });
}

#[test]
fn a_torn_tail_is_truncated_and_all_durable_records_stay() {
    run(|root| async move {
        let mut log = filled(&root, 20).await;
        let durable = log.end().0;
        for _ in 0..3 {
            append(&mut log, 2, 60, 0).await;
        }
        let last = log.segments.last().unwrap().base().0;
        drop(log);
        resize(&root, &segment_name(last), -7).await;
        let (mut log, report) = open(&root, &small(), Some(durable)).await;
        assert!(report.truncated_bytes > 0 && report.corrupt.is_empty());
        assert_eq!(log.end().0, durable + 4);
        append_synced(&mut log, 3, 60, 0).await;
        assert_eq!(offsets_from(&log, 0, 500).await, (0..durable + 7).collect::<Vec<_>>());
    });
}

/// Writes two batches of two records, and zeroes the epoch of the second.
async fn tear_last_epoch(root: &Path) {
    let (mut log, _) = open(root, &small(), None).await;
    append_synced(&mut log, 2, 60, 14).await;
    let size = log.segments[0].size() as usize;
    append(&mut log, 2, 60, 14).await;
    log.epochs.save(&log.files).await.unwrap();
    drop(log);
    let mut bytes = read_raw(root, &segment_name(0)).await;
    assert_eq!(std::mem::take(&mut bytes[size + 15]), 14);
    write_raw(root, &segment_name(0), bytes).await;
}

#[test]
fn a_batch_with_a_torn_epoch_is_truncated() {
    run(|root| async move {
        tear_last_epoch(&root).await;
        let (log, _) = open(&root, &small(), Some(2)).await;
        assert_eq!(log.end().0, 2);
        assert_eq!(offsets_from(&log, 0, 500).await, [0, 1]);
    });
}

#[test]
fn a_flushed_batch_is_not_truncated_for_its_epoch() {
    run(|root| async move {
        tear_last_epoch(&root).await;
        let (log, recovered) = open(&root, &small(), Some(4)).await;
        assert_eq!((log.end().0, recovered.truncated_bytes), (4, 0));
    });
}

#[test]
fn epochs_from_a_corrupt_journal_truncate_nothing() {
    run(|root| async move {
        tear_last_epoch(&root).await;
        let options = OpenLog { is_journal_corrupt: true, ..options(&root, &small(), Some(2)) };
        let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
        assert_eq!((log.end().0, recovered.truncated_bytes), (4, 0));
    });
}

#[test]
fn zeros_after_the_flushed_offset_are_truncated() {
    run(|root| async move {
        let log = filled(&root, 5).await;
        let end = log.end().0;
        drop(log);
        resize(&root, &segment_name(0), 5000).await;
        let (log, report) = open(&root, &small(), Some(end)).await;
        assert_eq!((log.end().0, report.truncated_bytes), (end, 5000));
    });
}

#[test]
fn segments_after_a_torn_one_are_removed() {
    run(|root| async move {
        let log = filled(&root, 40).await;
        let bases: Vec<i64> = log.segments.iter().map(|s| s.base().0).collect();
        drop(log);
        resize(&root, &segment_name(bases[1]), -1).await;
        let (mut log, report) = open(&root, &small(), Some(bases[1])).await;
        assert!(report.corrupt.is_empty());
        assert!(log.end().0 < bases[2] && log.end().0 > bases[1]);
        assert_eq!(files(&root, ".log").await.len(), 2);
        let end = log.end().0;
        for _ in 0..20 {
            append_synced(&mut log, 1, 60, 1).await;
        }
        assert_eq!(offsets_from(&log, 0, 500).await, (0..end + 20).collect::<Vec<_>>());
    });
}

#[test]
fn lost_durable_records_are_reported_and_their_offsets_not_used_again() {
    run(|root| async move {
        let log = filled(&root, 8).await;
        let end = log.end().0;
        drop(log);
        resize(&root, &segment_name(0), -3).await;
        for point in [Some(end), None] {
            let (mut log, report) = open(&root, &small(), point).await;
            assert_eq!((report.corrupt.len(), report.has_lost_records), (1, true));
            assert_eq!(log.end().0 - i64::from(point.is_none()), end);
            let lost = log.end().0 - 1 - i64::from(point.is_none());
            let read = fetch(&log.view(), lost, 100, limit(&log)).await;
            assert!(matches!(read, Err(ReadError::Corrupt { next, .. }) if next == Offset(end)), "{read:?}");
            assert!(fetch(&log.view(), 0, 100, limit(&log)).await.is_ok());
            if point.is_some() {
                append_synced(&mut log, 1, 60, 1).await;
                assert_eq!(offsets_from(&log, end, 500).await, [end]);
                log.close().await.unwrap();
            }
        }
    });
}

#[test]
fn missing_first_segments_are_a_loss_and_no_deletion() {
    run(|root| async move {
        for is_clean in [false, true] {
            let mut log = open(&root, &small(), None).await.0;
            while log.segments.len() < 4 {
                append_synced(&mut log, 2, 60, 0).await;
            }

            let start = log.start().0;
            let end = log.end().0;
            let bases: Vec<i64> = log.segments.iter().map(|s| s.base().0).collect();
            let point = if is_clean { log.close().await.map(|_| None).unwrap() } else { Some(end) };
            Disk::open(&root).unwrap().remove(&format!("t-0/{}", segment_name(bases[0]))).await.unwrap();
            let (mut log, report) = open(&root, &small(), point).await;
            let lost: Vec<_> = report.corrupt.iter().map(|range| (range.first.0, range.next.0)).collect();
            assert_eq!(lost, [(start, bases[1])]);
            assert_eq!((log.start().0, log.end().0), (start, end));

            let read = fetch(&log.view(), start, 100, limit(&log)).await;
            assert!(matches!(read, Err(ReadError::Corrupt { next, .. }) if next.0 == bases[1]), "{read:?}");
            assert_eq!(offsets_from(&log, bases[1], 500).await, (bases[1]..end).collect::<Vec<_>>());
            log.delete_before(Offset(bases[2])).await.unwrap();
            log.finish_removals().await.unwrap();
            log.close().await.unwrap();
        }
    });
}

#[test]
fn a_log_without_segments_does_not_use_its_offsets_again() {
    run(|root| async move {
        let log = filled(&root, 8).await;
        let end = log.end().0;
        drop(log);
        for name in files(&root, ".log").await {
            Disk::open(&root).unwrap().remove(&format!("t-0/{name}")).await.unwrap();
        }
        let (mut log, report) = open(&root, &small(), Some(end)).await;
        assert_eq!((log.start().0, log.end().0, report.corrupt.len()), (0, end, 1));
        append_synced(&mut log, 1, 60, 1).await;
        assert_eq!(offsets_from(&log, end, 500).await, [end]);
    });
}

#[test]
fn lost_or_wrong_indexes_are_rebuilt() {
    run(|root| async move {
        for (n, spoil) in [0, 1, 2].into_iter().enumerate() {
            let log = if n == 0 { filled(&root, 40).await } else { open(&root, &small(), None).await.0 };
            let end = log.close().await.unwrap().0;
            for name in files(&root, ".index").await {
                match spoil {
                    0 => Disk::open(&root).unwrap().remove(&format!("t-0/{name}")).await.unwrap(),
                    1 => write_raw(&root, &name, Vec::new()).await,
                    _ => {
                        let mut bytes = read_raw(&root, &name).await;
                        bytes[20] ^= 4;
                        write_raw(&root, &name, bytes).await;
                    }
                }
            }

            let (log, report) = open(&root, &small(), None).await;
            assert!(report.scanned_bytes > 0 && report.truncated_bytes == 0 && report.corrupt.is_empty());
            assert_eq!(offsets_from(&log, 0, 500).await, (0..end).collect::<Vec<_>>());
            log.close().await.unwrap();
        }
    });
}

#[test]
fn epochs_survive_with_their_file_and_without() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        for epoch in [1, 1, 4, 4, 4, 9] {
            for _ in 0..5 {
                append_synced(&mut log, 2, 60, epoch).await;
            }
        }
        log.assign_epoch(LeaderEpoch(12), log.end()).await.unwrap();

        let mut expected = (**log.epochs.cache()).clone();
        expected.truncate_from_end(log.end());
        log.close().await.unwrap();
        for case in 0..3 {
            match case {
                0 => {}
                1 => Disk::open(&root).unwrap().remove(&format!("t-0/{EPOCHS_FILE}")).await.unwrap(),
                _ => write_raw(&root, EPOCHS_FILE, b"0\n1\n77 0\n".to_vec()).await,
            }
            let (log, _) = open(&root, &small(), None).await;
            assert_eq!(**log.epochs.cache(), expected);
            assert_eq!(log.end_of_epoch(LeaderEpoch(3)), (LeaderEpoch(1), Offset(20)));
            log.close().await.unwrap();
        }
    });
}

#[test]
fn an_epoch_that_replaced_one_without_records_survives_a_restart() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 1, 10, 1).await;
        append_synced(&mut log, 1, 10, 2).await;
        log.truncate_to(Offset(0)).await.unwrap();
        append_synced(&mut log, 1, 10, 5).await;
        log.close().await.unwrap();
        let (log, _) = open(&root, &small(), None).await;
        assert_eq!(log.epochs.cache().latest(), Some(LeaderEpoch(5)));
        assert_eq!(log.epochs().len(), 1);
    });
}

#[test]
fn a_directory_of_a_deleted_topic_with_the_same_name_is_rejected() {
    run(|root| async move {
        open(&root, &small(), None).await.0.close().await.unwrap();
        let mut other = options(&root, &small(), None);
        other.id.topic_id = TopicId(uuid::Uuid::from_u128(8));
        let rejected = PartitionLog::open(other, &mut |_: Visit<'_>| {}).await;
        assert!(matches!(rejected, Err(LogError::OtherTopic { .. })));
    });
}

#[test]
fn an_interrupted_creation_is_completed() {
    run(|root| async move {
        Disk::open(&root).unwrap().create_dir_all("t-0").await.unwrap();
        write_raw(&root, "partition.metadata.tmp", b"vers".to_vec()).await;
        let (mut log, report) = open(&root, &small(), Some(0)).await;
        assert!(report.created);
        append_synced(&mut log, 1, 10, 0).await;
        assert_eq!(files(&root, ".tmp").await.len(), 0);
        log.close().await.unwrap();
        assert!(!open(&root, &small(), None).await.1.created);
    });
}

#[test]
fn the_visitor_gets_the_latest_producer_snapshot_and_the_batches_after_it() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        let mut snapshots = Vec::new();
        for n in 0..30 {
            append_synced(&mut log, 2, 60, 0).await;
            if n % 8 == 7 {
                log.store_producer_snapshot(Bytes::from(format!("state {n}"))).await.unwrap();
                snapshots.push(log.end());
            }
        }
        assert_eq!(files(&root, ".snapshot").await.len(), 2);

        let end = log.close().await.unwrap();
        for lost in 0..3 {
            let mut at = None;
            let mut batches = Vec::new();
            let mut visit = |visit: Visit<'_>| match visit {
                Visit::Snapshot { at: offset, .. } => at = Some(offset),
                Visit::Batch(header) => batches.push(header.base_offset.0),
                Visit::Corrupt { .. } | Visit::Marker(..) => panic!("nothing is corrupt, or a marker"),
            };
            let (log, report) = PartitionLog::open(options(&root, &small(), None), &mut visit).await.unwrap();
            let expected = if lost < 2 { snapshots.iter().rev().nth(lost).copied() } else { None };
            assert_eq!((at, report.producer_snapshot), (expected, expected));

            let from = expected.map_or(0, |at| at.0);
            assert_eq!(batches, (from..end.0).step_by(2).collect::<Vec<_>>());
            log.close().await.unwrap();
            if let Some(at) = expected {
                write_raw(&root, &format!("{:020}.snapshot", at.0), b"rot".to_vec()).await;
            }
        }
    });
}

#[test]
fn the_batches_before_a_producer_snapshot_follow_if_the_visitor_rejects_it() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 2, 60, 0).await;
        log.store_producer_snapshot(Bytes::from_static(b"of another format")).await.unwrap();
        append_synced(&mut log, 2, 60, 0).await;
        let mut batches = Vec::new();
        let mut visit = |visit: Visit<'_>| match visit {
            Visit::Snapshot { is_rejected, .. } => *is_rejected = true,
            Visit::Batch(header) => batches.push(header.base_offset.0),
            Visit::Corrupt { .. } | Visit::Marker(..) => panic!("nothing is corrupt, or a marker"),
        };
        assert_eq!(log.replay_producers(&mut visit).await.unwrap(), None);
        assert_eq!(batches, [0, 2]);
    });
}

#[test]
fn a_corrupt_producer_snapshot_at_the_log_end_is_due_again() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 2, 60, 0).await;
        log.store_producer_snapshot(Bytes::from_static(b"state")).await.unwrap();
        log.close().await.unwrap();
        assert!(!open(&root, &small(), None).await.0.snapshot_due());
        write_raw(&root, &format!("{:020}.snapshot", 2), b"rot".to_vec()).await;
        assert!(open(&root, &small(), None).await.0.snapshot_due());
    });
}

#[test]
fn a_producer_snapshot_of_lost_records_is_removed() {
    run(|root| async move {
        let mut log = filled(&root, 5).await;
        let durable = log.end().0;
        append(&mut log, 5, 60, 0).await;
        log.store_producer_snapshot(Bytes::from_static(b"too much")).await.unwrap();
        drop(log);
        resize(&root, &segment_name(0), -1).await;
        let (log, report) = open(&root, &small(), Some(durable)).await;
        assert_eq!((log.end().0, report.producer_snapshot), (durable, None));
        assert_eq!(files(&root, ".snapshot").await.len(), 0);
    });
}

#[test]
fn removed_segments_that_reappear_after_a_power_loss_are_removed_again() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        for _ in 0..60 {
            append(&mut log, 2, 50, 0).await;
        }

        let first = segment_name(0);
        let bytes = read_raw(&root, &first).await;
        log.set_config(LogConfig { retention_bytes: Some(3000), ..small() });
        let end = log.end();
        let deleted = log.retain(0, end).await.unwrap();
        assert!(deleted.segments > 2);
        log.finish_removals().await.unwrap();
        drop(log);

        // Only the first removed file has reappeared: there is a gap between it and the rest.
        write_raw(&root, &first, bytes).await;
        for last_shutdown in [Some(end.0), None] {
            let (log, found) = open(&root, &small(), last_shutdown).await;
            assert_eq!((log.start(), log.end(), found.truncated_bytes), (deleted.start, end, 0));
            assert!(!files(&root, ".log").await.contains(&first));
        }
    });
}

#[test]
fn a_start_removes_an_index_without_its_segment() {
    run(|root| async move {
        drop(open(&root, &small(), None).await);
        let orphan = format!("t-0/{:020}.index", 7);
        Disk::open(&root).unwrap().open_file(&orphan, Open::CreateNew).await.unwrap();
        drop(open(&root, &small(), None).await);
        assert_eq!(files(&root, ".index").await, Vec::<String>::new());
    });
}
