//! Records without a timestamp, which are as old as the time since they were written.

use norn_env::clock::{self, Duration};
use norn_protocol::batch::{BatchOptions, build_batch};

use super::*;

const HOUR_MS: i64 = 3_600_000;

async fn append_at(log: &mut PartitionLog, timestamp: i64) {
    let bytes = build_batch(&[Record { timestamp, ..Record::default() }], BatchOptions::default()).unwrap();
    let batch = (Batch::split_all(bytes).unwrap().remove(0), log.end());
    log.append(&[batch], LeaderEpoch(0), None).await.unwrap();
}

#[test]
fn segments_without_timestamps_age_together_from_their_last_write() {
    run(|root| async move {
        let config = LogConfig { retention_ms: Some(HOUR_MS), segment_ms: i64::MAX, ..small() };
        let (mut log, _) = open(&root, &config, None).await;
        // The old record of the first segment does not take its neighbour along.
        append_at(&mut log, 1000).await;
        for _ in 0..3 {
            append_at(&mut log, -1).await;
            log.roll().await.unwrap();
        }
        let now = clock::wall_ms();
        assert_eq!(log.retain(now, log.end()).await.unwrap().segments, 0);
        assert_eq!(log.retain(now + HOUR_MS + 1, log.end()).await.unwrap().segments, 3);
    });
}

#[test]
fn records_without_timestamps_keep_their_age_over_a_restart() {
    run(|root| async move {
        let config = LogConfig { retention_ms: Some(HOUR_MS), ..small() };
        let (mut log, _) = open(&root, &config, None).await;
        append_at(&mut log, -1).await;
        log.roll().await.unwrap();
        append_at(&mut log, -1).await;
        let written_ms = clock::wall_ms();
        let times = log.files.disk.file_times(log.segments[0].file().path()).await.unwrap();
        log.close().await.unwrap();
        if times.is_none() {
            return;
        }

        clock::sleep(Duration::from_millis(50)).await;
        for flushed in [None, Some(2)] {
            let (mut log, _) = open(&root, &config, flushed).await;
            assert!(log.segments.iter().all(|segment| segment.newest_time() <= written_ms), "{flushed:?}");
            assert!(!log.check_retention(written_ms, log.end()).unwrap());
        }
    });
}

#[test]
fn records_without_timestamps_close_a_segment_by_the_clock() {
    run(|root| async move {
        let (mut log, _) = open(&root, &LogConfig { segment_ms: HOUR_MS, ..small() }, None).await;
        let began = clock::wall_ms();
        for timestamp in [-1, began, -1] {
            append_at(&mut log, timestamp).await;
        }
        assert_eq!(log.segments.len(), 1);
        assert!(log.view().first_timestamp_from(Offset(0)).await.unwrap() >= Some(began));
        log.set_config(LogConfig { segment_ms: 1, ..small() });
        clock::sleep(Duration::from_millis(5)).await;
        append_at(&mut log, -1).await;
        assert_eq!(log.segments.len(), 2);
    });
}
