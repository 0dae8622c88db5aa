//! A directory whose checkpoint is longer than a journal file is by its setting.

use super::*;

const LOGS: usize = 150;

#[test]
fn the_checkpoint_has_all_logs_however_long_their_names_are() {
    run(|root| async move {
        let open = || async {
            let config = DirConfig { journal: JournalConfig { files: 3, file_bytes: 8 << 10 }, ..config() };
            LogDir::open(Disk::open(&root).unwrap(), config).await.unwrap()
        };
        let name = |n: usize| format!("{}-{n}", "t".repeat(200));
        let (dir, task) = open().await;
        for n in 0..LOGS {
            Writer::open(&dir, &name(n)).await.append(b"0123456789").await.await.unwrap();
        }

        // The whole ring is written again, so that only checkpoints have the other logs.
        let mut busy = Writer::open(&dir, "busy-0").await;
        for _ in 0..400 {
            busy.append(&[7; 1000]).await.await.unwrap();
        }
        for n in 0..LOGS {
            await_recorded(&root, &name(n), 10).await;
        }
        crash(dir, task).await;
        for _ in 0..2 {
            let (dir, task) = open().await;
            assert!(!dir.is_journal_corrupt);
            let known =
                (0..LOGS).filter(|n| dir.recovery_point(&name(*n)).is_some_and(|at| at.position == 10));
            assert_eq!(known.count(), LOGS);
            crash(dir, task).await;
        }
    });
}
