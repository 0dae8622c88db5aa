//! A data directory's reserve: a file that only occupies space. It is deleted when the disk is full, so that the metadata log, a
//! replay of the journal and a clean shutdown can still write.

use std::io;

use norn_env::clock::{self, Duration};
use norn_env::disk::{Disk, Open};

use crate::error::{is_full, none_if_missing};

const FILE: &str = ".norn-reserve";

/// The pauses between the attempts of an operation that finds no space, in ms. They are long, since the broker ends if the
/// metadata log cannot be written. Other writers may use the freed space first, until they notice that the disk is full.
const PAUSES_MS: [u64; 7] = [0, 1, 10, 100, 500, 1000, 2000];

/// Creates the reserve file with this size, unless it is large enough already.
pub async fn keep(disk: &Disk, bytes: u64) -> io::Result<()> {
    let file = disk.open_file(FILE, Open::Create).await?;
    if file.len().await? >= bytes {
        return Ok(());
    }
    if let Err(error) = file.allocate(bytes).await {
        free(disk).await?;
        return Err(error);
    }
    // The reserve must survive a power loss: recovery may find the disk full, and writes before it could create a new reserve.
    file.sync_data().await?;
    disk.sync_dir("").await
}

/// Gives the reserve's space back to the disk; false if there was none.
pub async fn free(disk: &Disk) -> io::Result<bool> {
    let existed = none_if_missing(disk.remove(FILE).await)?.is_some();
    if existed {
        norn_env::sometimes!("reserve of a full disk freed");
        tracing::warn!(dir = %disk.root().display(), "the disk is full: its reserved space was released");
    }
    Ok(existed)
}

/// Runs an operation that is essential for the broker. If the disk is full, this frees the reserve and retries with backoff. The
/// space may become available late, since another task may have the file open or be about to free it.
pub async fn with<T, F: Future<Output = io::Result<T>>>(
    disk: &Disk,
    operation: impl Fn() -> F,
) -> io::Result<T> {
    for pause in PAUSES_MS {
        match operation().await {
            Err(error) if is_full(&error) => {
                let _ = free(disk).await;
            }
            done => return done,
        }
        clock::sleep(Duration::from_millis(pause)).await;
    }
    operation().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_env::testing::run;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[test]
    fn what_finds_no_space_is_tried_again_once_the_reserve_is_freed() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = Disk::open(root.path()).unwrap();
            let tries = AtomicUsize::new(0);
            let operation = || async {
                tries.fetch_add(1, Relaxed);
                if disk.exists(FILE).await? { Err(io::ErrorKind::StorageFull.into()) } else { Ok(7) }
            };
            keep(&disk, 1 << 16).await.unwrap();
            keep(&disk, 1 << 16).await.unwrap();
            assert_eq!(disk.list("").await.unwrap()[0].len, 1 << 16);
            assert_eq!(with(&disk, operation).await.unwrap(), 7);
            assert_eq!(tries.load(Relaxed), 2);
            assert!(!free(&disk).await.unwrap());
            let full = with(&disk, || async { Err::<(), _>(io::ErrorKind::StorageFull.into()) }).await;
            assert_eq!(full.unwrap_err().kind(), io::ErrorKind::StorageFull);
        });
    }
}
