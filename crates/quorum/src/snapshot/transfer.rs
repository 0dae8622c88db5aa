//! The sending and receiving sides of a snapshot transfer. Both read the whole file and verify its checksums. An installed
//! snapshot replaces the receiver's own snapshot and log, so a corrupt one would destroy the metadata on a second node.

use super::{RECEIVED, Reader, disk_error, file_name, list, received_name};
use crate::error::QuorumError;
use crate::transport::RaftMessage;
use bytes::Bytes;
use norn_env::disk::{Disk, File, Open};
use raft::eraftpb::SnapshotMetadata;

/// The snapshot files of a metadata log, for the transport that copies them from node to node.
#[derive(Clone)]
pub struct SnapshotFiles {
    disk: Disk,
    dir: String,
}

impl SnapshotFiles {
    pub(crate) fn new(disk: Disk, dir: String) -> SnapshotFiles {
        SnapshotFiles { disk, dir }
    }

    /// The verified file of the snapshot that the message names, and its length. `None` if a newer one has replaced it.
    pub async fn open(&self, message: &RaftMessage) -> Result<Option<(File, u64)>, QuorumError> {
        let metadata = message.0.get_snapshot().get_metadata();
        let path = format!("{}/{}", self.dir, file_name(metadata.index));
        match verify(&self.disk, &path, metadata).await {
            Ok(reader) => Ok(Some((reader.file, reader.length))),
            Err(QuorumError::SnapshotDisk { source, .. })
                if source.kind() == std::io::ErrorKind::NotFound =>
            {
                if list(&self.disk, &self.dir).await?.pop() > Some(metadata.index) {
                    Ok(None)
                } else {
                    Err(QuorumError::SnapshotCorrupt { file: path, what: "the file is missing" })
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Starts storing the snapshot that the message names. Concurrent transfers must use different numbers.
    pub async fn receive(&self, message: &RaftMessage, number: u64) -> Result<ReceivedSnapshot, QuorumError> {
        let metadata = message.0.get_snapshot().get_metadata().clone();
        let received = received_name(&metadata);
        let path = format!("{}/{received}", self.dir);
        let partial = format!("{}/{RECEIVED}{number}.tmp", self.dir);
        let file = self.disk.open_file(&partial, Open::Create).await;
        let file = file.map_err(disk_error("creating", &partial))?;
        file.truncate(0).await.map_err(disk_error("truncating", &partial))?;
        Ok(ReceivedSnapshot {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            file,
            partial,
            path,
            length: 0,
            metadata,
        })
    }
}

/// A snapshot that a peer is sending. One that is neither finished nor discarded is removed by the next startup.
pub struct ReceivedSnapshot {
    disk: Disk,
    dir: String,
    file: File,
    partial: String,
    path: String,
    length: u64,
    metadata: SnapshotMetadata,
}

impl ReceivedSnapshot {
    /// Appends the next bytes of the file.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), QuorumError> {
        let at = self.length;
        let len = bytes.len() as u64;
        self.file.write_at(at, vec![bytes]).await.map_err(disk_error("writing", &self.partial))?;
        self.length += len;
        Ok(())
    }

    /// Verifies the file, and makes it durable under its received name. After that, Raft may get the message.
    pub async fn finish(&self) -> Result<(), QuorumError> {
        let ReceivedSnapshot { disk, dir, file, partial, path, .. } = self;
        verify(disk, partial, &self.metadata).await?;
        file.sync_data().await.map_err(disk_error("syncing", partial))?;
        disk.rename(partial, path).await.map_err(disk_error("renaming", partial))?;
        disk.sync_dir(dir).await.map_err(disk_error("syncing the directory of", path))
    }

    /// Frees the space of a snapshot that was not finished.
    pub async fn discard(self) {
        // The partial file is missing if only the sync of its directory failed.
        let _ = self.disk.remove(&self.partial).await;
    }
}

/// Reads a file to its end. An error unless it is the complete snapshot with these metadata.
async fn verify(disk: &Disk, path: &str, metadata: &SnapshotMetadata) -> Result<Reader, QuorumError> {
    let mut reader = Reader::open(disk, path.to_owned(), metadata.index).await?;
    if reader.metadata.term != metadata.term {
        return Err(reader.corrupt("it belongs to a different term"));
    }
    while reader.next().await?.is_some() {
        // Reading a chunk verifies its checksum.
    }
    Ok(reader)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{chunks, file, metadata, stored};
    use super::*;
    use norn_env::testing::run;
    use raft::eraftpb::Message;

    fn message(metadata: SnapshotMetadata) -> RaftMessage {
        let mut message = Message::default();
        message.mut_snapshot().set_metadata(metadata);
        RaftMessage(message)
    }

    /// Whether the snapshot gets its received name.
    async fn is_received(disk: &Disk, metadata: SnapshotMetadata, bytes: &[u8]) -> bool {
        let name = format!("m/{}", received_name(&metadata));
        let files = SnapshotFiles::new(disk.clone(), "m".to_owned());
        let mut received = files.receive(&message(metadata), 0).await.unwrap();
        received.write(Bytes::copy_from_slice(bytes)).await.unwrap();
        let is_finished = received.finish().await.is_ok();
        assert_eq!(disk.exists(&name).await.unwrap(), is_finished);
        is_finished
    }

    #[test]
    fn only_the_complete_snapshot_of_the_message_is_received() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = stored(root.path(), chunks(2)).await;
            let (_, bytes) = file(&disk).await;
            for at in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 1 << (at % 8);
                assert!(!is_received(&disk, metadata(), &flipped).await, "a flip at {at}");
                assert!(!is_received(&disk, metadata(), &bytes[..at]).await, "{at} bytes");
            }
            assert!(!is_received(&disk, SnapshotMetadata { index: 13, ..metadata() }, &bytes).await);
            assert!(!is_received(&disk, SnapshotMetadata { term: 4, ..metadata() }, &bytes).await);
            assert!(is_received(&disk, metadata(), &bytes).await);
        });
    }

    #[test]
    fn a_sender_tells_a_corrupt_or_missing_snapshot_from_a_replaced_one() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = stored(root.path(), chunks(2)).await;
            let files = SnapshotFiles::new(disk.clone(), "m".to_owned());
            let (file, bytes) = file(&disk).await;
            let opened = files.open(&message(metadata())).await.unwrap();
            assert_eq!(opened.map(|(_, len)| len), Some(bytes.len() as u64));
            let replaced = message(SnapshotMetadata { index: 11, ..metadata() });
            assert!(files.open(&replaced).await.unwrap().is_none());
            let missing = message(SnapshotMetadata { index: 13, ..metadata() });
            assert!(files.open(&missing).await.is_err_and(|error| error.is_unreadable_snapshot()));
            file.write_at(100, vec![vec![bytes[100] ^ 1].into()]).await.unwrap();
            let corrupt = files.open(&message(metadata())).await;
            assert!(corrupt.is_err_and(|error| error.is_unreadable_snapshot()));
        });
    }
}
