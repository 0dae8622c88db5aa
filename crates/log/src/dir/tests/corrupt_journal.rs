//! What a start finds of a journal with flipped bits.

use super::*;
use crate::dir::group_commit::queue::Submission;

/// Changes a byte after the first frame of each journal file that `chosen` selects by its first sequence.
async fn corrupt_frames(root: &Path, chosen: impl Fn(u64, u64) -> bool) {
    let disk = Disk::open(root).unwrap();
    let mut files = vec![];
    for file in disk.list(".journal").await.unwrap() {
        let file = disk.open_file(&format!(".journal/{}", file.name), Open::Write).await.unwrap();
        let bytes = file.read_at(0, 64 << 10).await.unwrap();
        if let Some(first) = crate::frames::scan(&bytes, 0, None).frames.first() {
            files.push((first.sequence, first.end() as u64 + 20, file));
        }
    }
    let newest = files.iter().map(|(sequence, ..)| *sequence).max().unwrap();
    for (_, at, file) in files.iter().filter(|(sequence, ..)| chosen(*sequence, newest)) {
        let byte = file.read_at(*at, 1).await.unwrap()[0];
        file.write_at(*at, vec![Bytes::copy_from_slice(&[byte ^ 1])]).await.unwrap();
    }
}

#[test]
fn a_new_directory_has_no_corrupt_journal() {
    run(|root| async move {
        let (dir, _task) = open(&root).await;
        assert!(!dir.is_journal_corrupt);
    });
}

#[test]
fn only_corrupt_frames_that_the_replay_needs_are_reported() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 3, 200).await;
        crash(dir, task).await;
        let (dir, task) = open(&root).await;
        crash(dir, task).await;
        corrupt_frames(&root, |sequence, newest| sequence != newest).await;
        let (dir, task) = open(&root).await;
        assert!(!dir.is_journal_corrupt);
        fill(&dir, 1, 5).await;
        crash(dir, task).await;
        corrupt_frames(&root, |sequence, newest| sequence == newest).await;
        assert!(open(&root).await.0.is_journal_corrupt);
    });
}

#[test]
fn a_valid_frame_of_an_unknown_kind_is_not_taken_for_corrupt() {
    norn_env::testing::run(|| async {
        // A frame of kind 77, and a group commit with one entry of that kind.
        for payload in [&[77_u8][..], &[2, 1, 0, 0, 0, 77]] {
            let root = tempfile::tempdir().unwrap();
            let (dir, task) = open(root.path()).await;
            fill(&dir, 1, 2).await;
            crash(dir, task).await;
            let disk = Disk::open(root.path()).unwrap();
            for file in disk.list(".journal").await.unwrap() {
                let file = disk.open_file(&format!(".journal/{}", file.name), Open::Write).await.unwrap();
                let scan = crate::frames::scan(&file.read_at(0, 64 << 10).await.unwrap(), 0, None);
                let Some(last) = scan.frames.last() else { continue };
                let payload = Bytes::copy_from_slice(payload);
                let header = crate::frames::header(last.sequence + 1, std::slice::from_ref(&payload));
                file.write_at(last.end() as u64, vec![header, payload]).await.unwrap();
            }
            let error = LogDir::open(disk, config()).await.err();
            assert!(matches!(error, Some(DirError::NewerJournalEntry { kind: 77, .. })), "{error:?}");
        }
    });
}

#[test]
fn logs_verify_their_epochs_until_all_were_opened_after_a_corrupt_journal() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 2, 5).await;
        crash(dir, task).await;
        corrupt_frames(&root, |sequence, newest| sequence == newest).await;
        let (dir, task) = open(&root).await;
        crash(dir, task).await;

        let (dir, _task) = open(&root).await;
        assert!(dir.is_journal_corrupt, "the start that found it ended before it had opened a log");
        dir.close().await.unwrap();
        let (dir, _task) = open(&root).await;
        assert!(dir.report().clean && dir.is_journal_corrupt);
        for log in ["t-0", "t-1"] {
            let (key, _) = dir.queue.register(log.into());
            dir.queue.push(key, Submission::Opened(dir.recovery_point(log).unwrap()));
            dir.current_state(key).await.unwrap();
            dir.queue.unregister(key);
        }
        dir.close().await.unwrap();
        assert!(!open(&root).await.0.is_journal_corrupt);
    });
}

/// Writes "old" and then, in the next process, replaces it by "new". Returns the journal file of the second process.
async fn overwrite_in_second_process(root: &Path) -> &'static str {
    let (dir, task) = open(root).await;
    fill(&dir, 3, 5).await;
    Writer::open(&dir, "u-0").await.append(b"old").await.await.unwrap();
    crash(dir, task).await;
    let (dir, task) = open(root).await;
    let mut writer = Writer::open(&dir, "u-0").await;
    writer.truncate(0).await;
    writer.append(b"new").await.await.unwrap();
    fill(&dir, 3, 2).await;
    crash(dir, task).await;
    ".journal/0001"
}

#[test]
fn the_loss_of_the_newest_file_is_noticed_and_older_ranges_replace_nothing() {
    run(|root| async move {
        let newest = overwrite_in_second_process(&root).await;
        Disk::open(&root).unwrap().remove(newest).await.unwrap();
        assert!(open(&root).await.0.is_journal_corrupt);
        assert_eq!(content(&root, "u-0").await, "new");
    });
}

#[test]
fn frames_after_a_corrupt_checkpoint_are_replayed() {
    run(|root| async move {
        let newest = overwrite_in_second_process(&root).await;
        let file = Disk::open(&root).unwrap().open_file(newest, Open::Write).await.unwrap();
        file.write_at(0, vec![Bytes::from_static(b"rot!")]).await.unwrap();
        // The power has failed.
        segment(&root, "u-0").await.truncate(0).await.unwrap();
        Disk::open(&root).unwrap().remove(crate::dir::LOCK).await.unwrap();
        assert!(open(&root).await.0.is_journal_corrupt);
        assert_eq!(content(&root, "u-0").await, "new");
    });
}

#[test]
fn a_log_gets_nothing_of_a_former_one_whose_deletion_the_journal_has_lost() {
    for (len, has_power) in [(0, true), (150, true), (150, false)] {
        run(move |root| async move {
            let new = Bytes::from(vec![b'n'; len]);
            let (dir, task) = open(&root).await;
            fill(&dir, 3, 5).await;
            crash(dir, task).await;
            let disk = Disk::open(&root).unwrap();
            disk.remove(".journal/0002").await.unwrap();
            if !has_power {
                disk.remove(crate::dir::LOCK).await.unwrap();
            }

            let file = segment(&root, "t-0").await;
            file.truncate(0).await.unwrap();
            file.write_at(0, vec![new.clone()]).await.unwrap();
            let (dir, _task) = open(&root).await;
            assert_eq!(content(&root, "t-0").await, new);
            let flushed = |log| dir.recovery_point(log).unwrap().position;
            assert_eq!((flushed("t-0"), flushed("t-1") > 0), (0, true));
        });
    }
}

/// Leaves `t-0` with 100 of its 500 bytes, as after a truncation that the journal has lost and a power loss.
async fn lose_truncation_and_power(root: &Path) {
    let (dir, task) = open(root).await;
    fill(&dir, 3, 5).await;
    crash(dir, task).await;
    let disk = Disk::open(root).unwrap();
    disk.remove(".journal/0002").await.unwrap();
    disk.remove(crate::dir::LOCK).await.unwrap();
    segment(root, "t-0").await.truncate(100).await.unwrap();
}

#[test]
fn truncated_records_are_not_restored_before_a_newer_segment() {
    run(|root| async move {
        lose_truncation_and_power(&root).await;
        let newer = format!("t-0/{:020}.log", 150);
        Disk::open(&root).unwrap().open_file(&newer, Open::Create).await.unwrap();

        let (dir, _task) = open(&root).await;
        assert_eq!(content(&root, "t-0").await.len(), 100);
        assert_eq!(dir.recovery_point("t-0").unwrap().end, Offset(150));
    });
}

#[test]
fn truncated_records_are_not_restored_before_newer_bytes() {
    run(|root| async move {
        lose_truncation_and_power(&root).await;
        segment(&root, "t-0").await.write_at(300, vec![Bytes::from_static(b"new")]).await.unwrap();
        let expected = content(&root, "t-0").await;

        let (_dir, _task) = open(&root).await;
        assert_eq!(content(&root, "t-0").await, expected);
    });
}
