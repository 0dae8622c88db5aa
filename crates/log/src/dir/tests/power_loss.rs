//! Whether a start may lack what the last process had not synced.

use super::*;

#[test]
fn only_a_machine_that_starts_anew_loses_what_was_not_synced() {
    run(|root| async move {
        let lost = |dir: &LogDir| dir.report().lost_unsynced;
        let disk = Disk::open(&root).unwrap();
        let start_machine_anew = || disk.replace_file(LOCK, vec!["another boot".into()]);
        let (dir, task) = open(&root).await;
        assert!(!lost(&dir), "a new directory has nothing to lose");
        crash(dir, task).await;

        let (dir, task) = open(&root).await;
        assert!(!lost(&dir), "the process was killed, and the machine went on");
        crash(dir, task).await;
        start_machine_anew().await.unwrap();
        for _ in 0..2 {
            let (dir, task) = open(&root).await;
            assert!(lost(&dir), "nobody knows of the loss yet");
            assert!(!dir.close().await.unwrap().has_marker, "the marker would hide it");
            drop(task);
        }

        let (dir, task) = open(&root).await;
        dir.note_boot().await.unwrap();
        crash(dir, task).await;
        let (dir, task) = open(&root).await;
        assert!(!lost(&dir));
        dir.close().await.unwrap();
        drop(task);
        start_machine_anew().await.unwrap();
        let (dir, _task) = open(&root).await;
        assert!(!lost(&dir), "a clean shutdown syncs everything");
    });
}

#[test]
fn a_clean_shutdown_does_not_sync_a_log_that_it_has_not_opened() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"synced").await.await.unwrap();
        await_recorded(&root, "t-0", 6).await;
        writer.write(b"unsynced").await;
        drop(writer);
        crash(dir, task).await;
        for _ in 0..2 {
            let (dir, _task) = open(&root).await;
            assert!(!dir.report().lost_unsynced, "the machine went on");
            assert!(dir.close().await.unwrap().has_marker);
        }
        Disk::open(&root).unwrap().replace_file(LOCK, vec!["another boot".into()]).await.unwrap();
        let (dir, _task) = open(&root).await;
        assert!(dir.report().clean && dir.report().lost_unsynced);
    });
}

#[test]
fn a_failed_sync_loses_unsynced_writes_without_a_reboot() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let (dir, task) = open(root.path()).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.write(b"unsynced").await;
        disk.fail_next_sync("t-0/");
        writer.file.sync_data().await.unwrap_err();
        drop(writer);
        crash(dir, task).await;
        let (dir, _task) = open(root.path()).await;
        assert!(dir.report().lost_unsynced);
    });
}

#[test]
fn a_deleted_log_is_listed_for_removal_only_once_its_name_is_durable() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let (dir, task) = open(root.path()).await;
        // No sync of the journal may meet the failure.
        task.abort();
        assert!(task.await.is_err());
        let log = LogId { topic: "t".into(), partition: 0, topic_id: TopicId::NONE };
        let name = log.unused_dir_name(RenameReason::Deleted, norn_env::rand::uuid_bytes());
        dir.disk().create_dir_all(&name).await.unwrap();

        disk.fail_next_sync("");
        assert!(dir.deleted().await.is_err());
        assert_eq!(dir.deleted().await.unwrap(), [name]);
    });
}
