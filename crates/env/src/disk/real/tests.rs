use std::sync::atomic::AtomicUsize;

use super::*;
use crate::disk::calls::pread_nowait;
use crate::testing::run;

#[test]
fn a_directory_that_cannot_be_created_reports_the_obstacle() {
    let dir = tempfile::tempdir().unwrap();
    let link = dir.path().join("link");
    std::os::unix::fs::symlink("/nowhere/at/all", &link).unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let refused = |path: &Path| Disk::open(path).err().unwrap().to_string();
    let dangling = format!("{} is a symbolic link to /nowhere/at/all, which does not exist", link.display());
    assert_eq!(refused(&link), dangling);
    assert_eq!(refused(&link.join("below")), dangling);

    let own = dir.path().join("loop");
    std::os::unix::fs::symlink(&own, &own).unwrap();
    let error = refused(&own);
    assert!(error.contains("which cannot be followed: Too many levels of symbolic links"), "{error}");
    let no_directory = format!("{} is not a directory", file.display());
    assert_eq!(refused(&file), no_directory);
    assert_eq!(refused(&file.join("below")), no_directory);
}

/// The outcome of an operation that fails so for the first `failures` times, and how often it was tried.
fn tried(failures: usize, code: i32) -> (io::Result<()>, usize) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(dir.path()).unwrap();
    let tries = Arc::new(AtomicUsize::new(0));
    let counted = tries.clone();
    let op = move || {
        if counted.fetch_add(1, Ordering::SeqCst) < failures {
            Err(io::Error::from_raw_os_error(code))
        } else {
            Ok(())
        }
    };
    let outcome = run(|| async move { disk.run_opening(QueueKind::Meta, op).await });
    (outcome, tries.load(Ordering::SeqCst))
}

/// Whether the file system has `RWF_NOWAIT`. Overlayfs and tmpfs lack it.
fn has_nonblocking_reads(file: &File) -> bool {
    let read = pread_nowait(&file.0.file, &mut Vec::with_capacity(1), 1, 0);
    let error = read.err().and_then(|error| error.raw_os_error());
    !matches!(error, Some(libc::EOPNOTSUPP | libc::ENOSYS))
}

/// Checks the fallback: no range counts as cached, and the disk's threads do all reads.
async fn assert_reads_block(file: &File, len: u64) {
    assert!(file.read_cached(0, 1).is_none());
    assert!(file.0.disk.0.only_blocking_reads.load(Ordering::Relaxed));
    file.bring_in(0, len).await.unwrap();
    assert!(!file.is_cached(0, len));
    assert_eq!(file.read_at(len - 1, 2).await.unwrap(), [7][..]);
}

/// Drops the clean pages from `pos` on from the page cache.
fn evict(file: &File, pos: u64) {
    use nix::fcntl::{PosixFadviseAdvice::POSIX_FADV_DONTNEED, posix_fadvise};
    let is_evicted = (0..1000).any(|_| {
        posix_fadvise(file.fd(), pos as i64, 0, POSIX_FADV_DONTNEED).unwrap();
        // The kernel skips pages that are busy.
        !PageCache::new().probe(&file.0.file, pos, 1)
    });
    assert!(is_evicted);
}

#[test]
fn each_way_to_load_a_page_is_reported() {
    let beside = std::env::current_exe().unwrap();
    let dir = tempfile::tempdir_in(beside.parent().unwrap()).unwrap();
    let disk = Disk::open(dir.path()).unwrap();
    run(|| async move {
        for way in ["probe", "short read", "long read", "send", "write"] {
            let file = disk.open_file(way, Open::CreateNew).await.unwrap();
            let len = 2 * INLINE_READ_MAX + 1;
            file.write_and_sync(0, vec![vec![7; len].into()]).await.unwrap();
            if !has_nonblocking_reads(&file) {
                return;
            }
            assert_eq!(file.take_loaded_from(), Some(0), "a new handle knows nothing of earlier loads");
            assert!(file.probe(0, len as u64));
            assert_eq!(file.take_loaded_from(), None);

            evict(&file, 0);
            match way {
                "probe" => assert!(!file.probe(1, 1)),
                "short read" => assert_eq!(file.read_at(1, 1).await.unwrap().len(), 1),
                "long read" => assert_eq!(file.read_at(0, len).await.unwrap().len(), len),
                "send" => file.bring_in(1, 1).await.unwrap(),
                _ => file.write_at(1, vec![vec![8].into()]).await.unwrap(),
            }
            assert_eq!(file.take_loaded_from(), Some(0), "{way}");
        }
    });
}

#[test]
fn a_range_that_is_not_cached_is_detected() {
    // Beside this program, since what is below the temporary directory may have no disk under it.
    let beside = std::env::current_exe().unwrap();
    let dir = tempfile::tempdir_in(beside.parent().unwrap()).unwrap();
    let disk = Disk::open(dir.path()).unwrap();
    run(|| async move {
        let file = disk.open_file("cold", Open::CreateNew).await.unwrap();
        let len = (640 << 10) + 1;
        file.write_at(0, vec![vec![7; len as usize].into()]).await.unwrap();
        file.sync_data().await.unwrap();
        if !has_nonblocking_reads(&file) {
            return assert_reads_block(&file, len).await;
        }
        assert!(file.is_cached(0, len));

        evict(&file, 0);
        assert!(!file.is_cached(0, len));
        file.bring_in(0, len).await.unwrap();
        assert!(file.is_cached(0, len));
        assert!(file.read_cached(len - 1, 2).is_none(), "only a blocking read finds the end");
    });
}

#[test]
fn an_open_is_repeated_only_for_lack_of_descriptors() {
    let (outcome, tries) = tried(10, libc::EMFILE);
    assert!(outcome.is_ok());
    assert_eq!(tries, 11);
    let (outcome, tries) = tried(3, libc::EIO);
    assert_eq!(outcome.unwrap_err().raw_os_error(), Some(libc::EIO));
    assert_eq!(tries, 1);
}

#[test]
fn appends_fail_once_the_path_no_longer_leads_to_the_file() {
    let harms: [fn(&Path); 4] = [
        |root| fs::remove_dir_all(root.join("log")).unwrap(),
        |root| fs::rename(root.join("log"), root.join("moved")).unwrap(),
        |root| fs::rename(root.join("log/other"), root.join("log/segment")).unwrap(),
        |root| {
            fs::hard_link(root.join("log/segment"), root.join("backup")).unwrap();
            fs::remove_file(root.join("log/segment")).unwrap();
        },
    ];
    for harm in harms {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::open(dir.path()).unwrap();
        run(move || async move {
            disk.create_dir_all("log").await.unwrap();
            disk.open_file("log/other", Open::CreateNew).await.unwrap();
            let file = disk.open_file("log/segment", Open::CreateNew).await.unwrap();
            let bytes = |len| vec![Bytes::from(vec![7; len])];
            file.write_with_others(0, bytes(1)).await.unwrap();

            harm(disk.root());
            assert!(file.write_with_others(1, bytes(1)).await.is_err());
            assert!(file.write_with_others(1, bytes(ROUND_WRITE_MAX + 1)).await.is_err());
            assert!(file.write_and_begin_sync(1, bytes(1)).await.is_err());
            assert!(file.write_and_sync(1, bytes(1)).await.is_err());
            assert!(file.check_name().await.unwrap_err().to_string().contains("deleted or renamed"));
        });
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_failed_write_back_counts_as_a_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    // sync_file_range fails on a character device.
    std::os::unix::fs::symlink("/dev/null", dir.path().join("device")).unwrap();
    let disk = Disk::open(dir.path()).unwrap();
    run(|| async move {
        let failing = disk.open_file("device", Open::Write).await.unwrap();
        let working = disk.open_file("file", Open::CreateNew).await.unwrap();
        disk.start_write_back(vec![failing.clone(), working.clone()]).await;
        assert!(failing.sync_has_failed() && !working.sync_has_failed());
    });
}
