//! Marks a log into which a corrupt journal has restored records after a power loss.
//!
//! A lost frame may have recorded that those records were truncated, or that their topic was deleted. If the power loss also
//! destroyed the bytes that replaced them, nothing on the disk can tell. Leader epochs cannot either: outdated records may end
//! up before newer ones, and a recreated topic repeats the epochs of its predecessor.
//!
//! So a marked replica is copied again. The last replica that may lead keeps the records, once the operator has accepted the
//! loss of the journal. The marker is a file in the log's directory, because it must survive the journal, and must not outlive the log.

use std::io;

use bytes::Bytes;
use norn_env::disk::Disk;

use crate::reserve;

pub(crate) const FILE: &str = "unverified-replay";

const EXPLANATION: &[u8] =
    b"After a power loss, a corrupt journal restored records of this log that may have been truncated or deleted.\n\
      If no other replica has the partition's records, remove this file and restart the broker to use them anyway.\n";

/// Durably marks the log in the directory `log`.
pub(crate) async fn mark(disk: &Disk, log: &str) -> io::Result<()> {
    let path = format!("{log}/{FILE}");
    reserve::with(disk, || disk.replace_file(&path, vec![Bytes::from_static(EXPLANATION)])).await
}

/// Durably removes the marker, so that it has no effect if the partition gets more replicas later.
pub(crate) async fn unmark(disk: &Disk, log: &str) -> io::Result<()> {
    disk.remove(&format!("{log}/{FILE}")).await?;
    disk.sync_dir(log).await
}
