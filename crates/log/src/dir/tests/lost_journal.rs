//! Whether a start may lack flushed records, because the journal was lost together with the page cache.

use super::*;

/// Leaves a directory as a kill does, with records in its journal.
async fn killed(root: &Path) -> Disk {
    let (dir, task) = open(root).await;
    fill(&dir, 3, 5).await;
    crash(dir, task).await;
    Disk::open(root).unwrap()
}

/// Opens and closes the directory, as a refused startup does.
async fn reports_loss(root: &Path) -> bool {
    let (dir, _task) = open(root).await;
    dir.close().await.unwrap();
    dir.report().lost_journal
}

#[test]
fn a_lost_journal_counts_only_without_the_page_cache_and_until_it_is_forgotten() {
    for lost in [".journal", ".journal/0000", ".journal/0002"] {
        for has_cache in [true, false] {
            run(move |root| async move {
                let disk = killed(&root).await;
                if lost == ".journal" {
                    disk.remove_dir(lost).await.unwrap();
                } else {
                    disk.remove(lost).await.unwrap();
                }
                if !has_cache {
                    disk.remove(LOCK).await.unwrap();
                }
                for _ in 0..2 {
                    assert_eq!(reports_loss(&root).await, !has_cache, "{lost}");
                }

                disk.replace_file(ACCEPT_LOSS_FILE, vec![]).await.unwrap();
                let (dir, task) = open(&root).await;
                assert!(dir.report().is_loss_accepted);
                dir.forget_lost_journal().await.unwrap();
                crash(dir, task).await;
                let (dir, _task) = open(&root).await;
                assert!(!dir.report().lost_journal && !dir.report().is_loss_accepted, "{lost}");
            });
        }
    }
}

#[test]
fn a_journal_that_is_put_back_is_not_lost() {
    run(|root| async move {
        let disk = killed(&root).await;
        disk.remove(LOCK).await.unwrap();
        disk.rename(".journal", "away").await.unwrap();
        assert!(reports_loss(&root).await);

        disk.remove_dir(".journal").await.unwrap();
        disk.rename("away", ".journal").await.unwrap();
        assert!(!reports_loss(&root).await);
    });
}

#[test]
fn a_journal_that_was_never_used_is_not_lost() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        crash(dir, task).await;
        Disk::open(&root).unwrap().remove(LOCK).await.unwrap();
        assert!(!reports_loss(&root).await);
    });
}
