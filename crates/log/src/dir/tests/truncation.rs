//! How the journal records and replays truncations.

use super::*;

#[test]
fn a_truncation_is_recorded_before_the_file_is_truncated() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        for len in [40, 30, 50] {
            writer.append(&[1; 60]).await.await.unwrap();
            await_recorded(&root, "t-0", writer.position).await;
            let change = FileChange::Truncating { segment: SEGMENT, len, end: Offset(len as i64) };
            dir.group_commit().change_file(writer.key, change).await.unwrap();
            assert_eq!(recorded(&root, "t-0").await.unwrap().position, len);
            writer.truncate(len).await;
        }
        crash(dir, task).await;

        let (dir, _task) = open(&root).await;
        assert_eq!(dir.recovery_point("t-0").unwrap().position, 50);
        assert_eq!(content(&root, "t-0").await, [1; 50].as_ref());
    });
}

#[test]
fn ranges_that_are_submitted_with_their_truncation_are_not_replayed() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 4, 10).await;
        let mut writers = Vec::new();
        for n in 0..4 {
            writers.push(Writer::open(&dir, &format!("t-{n}")).await);
        }

        let mut requests = Vec::new();
        for writer in &mut writers {
            requests.push(writer.write(&[9; 100]).await);
        }

        // Submitted together, so that one group commit copies the ranges and records the truncation of one of them.
        let len = writers[0].position - 100;
        let change = FileChange::Truncating { segment: SEGMENT, len, end: Offset(len as i64) };
        let flushes: Vec<_> =
            requests.into_iter().map(|request| dir.group_commit().submit(request)).collect();
        dir.group_commit().change_file(writers[0].key, change).await.unwrap();
        for flush in flushes {
            flush.await.unwrap();
        }
        writers[0].truncate(len).await;
        writers[0].append(&[8; 10]).await.await.unwrap();

        let expected = content(&root, "t-0").await;
        crash(dir, task).await;
        let (_dir, _task) = open(&root).await;
        assert_eq!(content(&root, "t-0").await, expected);
    });
}
