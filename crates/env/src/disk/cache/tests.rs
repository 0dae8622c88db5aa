use std::path::Path;

use futures::{FutureExt, future::join_all};

use crate::clock::{self, Duration};
use crate::disk::{CacheSize, Disk, File, Open};
use crate::testing::run;

const LIMIT: usize = 4;

async fn write(disk: &Disk, path: &str, content: &str) -> File {
    let file = disk.open_cached(path, Open::CreateNew).await.unwrap();
    file.write_at(0, vec![content.to_owned().into()]).await.unwrap();
    file
}

/// A disk with these files, which are all closed, and the files that have displaced them.
async fn closed(root: &Path, paths: &[&str]) -> (Disk, Vec<File>) {
    let disk = Disk::open(root).unwrap().with_cache_size(CacheSize { disks: 1, max: Some(LIMIT) });
    disk.create_dir_all("log").await.unwrap();
    let mut files = vec![];
    for path in paths {
        files.push(write(&disk, path, path).await);
    }
    for n in 0..2 * LIMIT {
        files.push(write(&disk, &format!("other-{n}"), "").await);
    }
    assert!(files[..paths.len()].iter().all(|file| file.read_cached(0, 1).is_none()));
    (disk, files)
}

#[test]
fn many_files_are_written_and_read_at_once_within_the_bound() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (disk, _others) = closed(root.path(), &[]).await;
        let names: Vec<_> = (0..100).map(|n| format!("{n:03}")).collect();
        let files = join_all(names.iter().map(|name| write(&disk, name, name))).await;
        join_all(files.iter().map(|file| async { file.write_at(3, vec!["!".into()]).await.unwrap() })).await;
        for (read, name) in join_all(files.iter().map(|file| file.read_at(0, 9))).await.into_iter().zip(names)
        {
            assert_eq!(read.unwrap(), format!("{name}!"));
        }
        let stats = disk.cache_stats();
        assert!(stats.open == LIMIT as u64 && stats.reopens >= 100 && stats.write_backs >= 100, "{stats:?}");
    });
}

#[test]
fn a_closed_file_keeps_its_content_when_its_name_goes_to_another() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let paths = ["removed", "replaced", "renamed", "log/moved"];
        let (disk, files) = closed(root.path(), &paths).await;
        disk.remove("removed").await.unwrap();
        disk.rename("renamed", "replaced").await.unwrap();
        disk.rename("log", "deleted").await.unwrap();
        disk.remove_dir("deleted").await.unwrap();
        disk.create_dir_all("log").await.unwrap();
        for path in ["removed", "renamed", "log/moved"] {
            write(&disk, path, "new").await;
        }
        for (file, path) in files.iter().zip(paths) {
            assert_eq!(file.read_at(0, 20).await.unwrap(), path);
        }
        drop(files);
        assert_eq!(disk.cache_stats().open, 0);
    });
}

#[test]
fn readers_that_are_not_polled_keep_no_other_file_from_opening() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (disk, _files) = closed(root.path(), &["index"]).await;
        let mut stalled: Vec<_> = (0..100).map(|_| Box::pin(disk.open_cached("index", Open::Read))).collect();
        for open in &mut stalled {
            let _ = open.now_or_never();
        }
        let deadline = clock::now() + Duration::from_secs(60);
        assert!(clock::timeout_at(deadline, write(&disk, "new", "records")).await.is_ok());
    });
}

/// Only a simulated disk can fail.
#[test]
fn a_failed_sync_outlives_the_descriptor() {
    crate::testing::run_on_hanging_disk(|faults| async move {
        let (disk, others) = closed(Path::new("/data"), &[]).await;
        let file = write(&disk, "file", "records").await;
        faults.fail_next_sync("/data/file");
        for other in &others {
            other.write_at(0, vec!["x".into()]).await.unwrap();
        }
        disk.write_back_failed().await;
        assert!(file.has_failed_write_back() && file.sync_data().await.is_err());
        assert!(file.read_at(0, 1).await.is_err() && file.write_at(7, vec!["x".into()]).await.is_err());
        assert!(others[0].sync_data().await.is_ok());
    });
}
