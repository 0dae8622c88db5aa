//! Snapshots of the state machine as files: `snapshot-<index>`, a sequence of frames of `crates/log`.
//!
//! The first frame has the metadata, each further one a chunk of the state, and the last one the number of chunks. Neither the
//! writer nor the reader has more than one chunk in memory. A snapshot is written to a temporary file, synced and renamed, and
//! its directory synced, before the WAL removes anything that the snapshot covers. So the latest file with such a name is
//! complete, or the disk has corrupted it. In that case startup fails: it never continues from an older snapshot, whose WAL may
//! be gone. Startup removes temporary files that a crash has left.
//!
//! A snapshot from a leader is first stored under a temporary *received* name. It gets its final name after the WAL has recorded
//! it as installed. If the node crashes in between, the next startup renames it. [`transfer`] verifies it on both nodes.

mod transfer;

pub use transfer::{ReceivedSnapshot, SnapshotFiles};

use crate::error::{Fatal, QuorumError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_env::disk::{Disk, File, Open};
use norn_env::task;
use norn_log::frames::{self, Tail};
use norn_log::numbered_name;
use protobuf::Message as _;
use raft::eraftpb::SnapshotMetadata;
use tokio::sync::mpsc;

const VERSION: u8 = 2;
const PREFIX: &str = "snapshot-";
const TEMPORARY: &str = "snapshot.tmp";
const RECEIVED: &str = "received-";
/// The sequence of the first frame.
const FIRST_SEQUENCE: u64 = 1;

/// Bytes of one chunk, unless a part of the state is longer. A chunk is one write, and all that a snapshot needs in
/// memory.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// The kind of a frame, in its first byte, for all frames but the first.
const CHUNK: u8 = 1;
const END: u8 = 2;

/// A snapshot to be written: the state after applying entry `metadata.index`.
pub(crate) struct Snapshot {
    pub metadata: SnapshotMetadata,
    pub chunks: Box<dyn Iterator<Item = Bytes> + Send>,
}

fn file_name(index: u64) -> String {
    numbered_name::format(PREFIX, index, "")
}

fn disk_error(operation: &'static str, file: &str) -> impl FnOnce(std::io::Error) -> QuorumError + use<> {
    let file = file.to_owned();
    move |source| QuorumError::SnapshotDisk { operation, file, source }
}

/// The indexes of the snapshots in the directory, in rising order.
async fn list(disk: &Disk, dir: &str) -> Result<Vec<u64>, QuorumError> {
    let entries = disk.list(dir).await.map_err(disk_error("listing", dir))?;
    Ok(entries.iter().filter_map(|entry| numbered_name::parse(PREFIX, &entry.name, "")).collect())
}

/// Reads the latest snapshot, and passes its chunks to `restore` in order. Returns `None` if there is no snapshot.
pub(crate) async fn load(
    disk: &Disk,
    dir: &str,
    restore: &mut (dyn FnMut(&[u8]) -> Result<(), Fatal> + Send),
) -> Result<Option<SnapshotMetadata>, QuorumError> {
    let Some(mut reader) = Reader::newest(disk, dir).await? else { return Ok(None) };
    let index = reader.metadata.index;
    while let Some(chunk) = reader.next().await? {
        restore(&chunk).map_err(|reason| QuorumError::Restore { index, reason })?;
    }
    Ok(Some(reader.metadata))
}

/// Reads a snapshot frame by frame.
struct Reader {
    file: File,
    path: String,
    at: u64,
    length: u64,
    /// Sequence of the next frame.
    sequence: u64,
    metadata: SnapshotMetadata,
    /// Number of chunks read so far.
    chunks: u64,
}

impl Reader {
    /// Opens the latest snapshot in the directory, and reads its metadata.
    async fn newest(disk: &Disk, dir: &str) -> Result<Option<Reader>, QuorumError> {
        let Some(index) = list(disk, dir).await?.pop() else { return Ok(None) };
        Reader::open(disk, format!("{dir}/{}", file_name(index)), index).await.map(Some)
    }

    /// Opens a file that has to contain the snapshot at `index`, and reads its metadata.
    async fn open(disk: &Disk, path: String, index: u64) -> Result<Reader, QuorumError> {
        let file = disk.open_file(&path, Open::Read).await.map_err(disk_error("opening", &path))?;
        let length = file.len().await.map_err(disk_error("reading", &path))?;
        let metadata = SnapshotMetadata::default();
        let mut reader = Reader { file, path, at: 0, length, sequence: FIRST_SEQUENCE, metadata, chunks: 0 };
        let mut payload = reader.frame().await?;
        let version = payload.try_get_u8().map_err(|_| reader.corrupt("the file is too short"))?;
        if version != VERSION {
            return Err(QuorumError::SnapshotNewer { file: reader.path, version });
        }
        reader.metadata = reader.decode_metadata(&mut payload)?;
        if reader.metadata.index == index {
            Ok(reader)
        } else {
            Err(reader.corrupt("the index in its name is wrong"))
        }
    }

    fn corrupt(&self, what: &'static str) -> QuorumError {
        QuorumError::SnapshotCorrupt { file: self.path.clone(), what }
    }

    async fn read(&self, len: usize) -> Result<Bytes, QuorumError> {
        let left = usize::try_from(self.length - self.at).unwrap_or(usize::MAX);
        if len > left {
            return Err(self.corrupt("the file is truncated"));
        }
        let read = self.file.read_at(self.at, len);
        let read = task::wait(|| format!("{}: its next bytes", self.path), read).await;
        read.map_err(disk_error("reading", &self.path))
    }

    /// The payload of the next frame.
    async fn frame(&mut self) -> Result<Bytes, QuorumError> {
        let head = self.read(frames::HEADER_LEN).await?;
        let head: &[u8; frames::HEADER_LEN] =
            head.as_ref().try_into().map_err(|_| self.corrupt("the file is truncated"))?;
        let len = frames::frame_len(head).ok_or_else(|| self.corrupt("a frame has no length"))?;
        let bytes = self.read(len).await?;
        let mut scan = frames::scan(&bytes, 0, Some(self.sequence));
        if let Tail::Newer { version } = scan.tail {
            return Err(QuorumError::SnapshotNewer { file: self.path.clone(), version });
        }
        let frame = scan.frames.pop().ok_or_else(|| self.corrupt("its checksum does not match"))?;
        self.at += len as u64;
        self.sequence += 1;
        Ok(frame.payload)
    }

    /// Decodes the metadata at the beginning of the first frame's payload.
    fn decode_metadata(&self, payload: &mut Bytes) -> Result<SnapshotMetadata, QuorumError> {
        let length = payload.try_get_u32_le().map_err(|_| self.corrupt("the file is too short"))? as usize;
        if length > payload.len() {
            return Err(self.corrupt("its metadata is truncated"));
        }
        let metadata = SnapshotMetadata::parse_from_bytes(&payload.split_to(length));
        metadata.map_err(|_| self.corrupt("its metadata does not decode"))
    }

    /// Reads the next chunk. Returns `None` at the end, after checking the count of chunks.
    async fn next(&mut self) -> Result<Option<Bytes>, QuorumError> {
        let mut payload = self.frame().await?;
        match payload.try_get_u8() {
            Ok(CHUNK) => {
                self.chunks += 1;
                Ok(Some(payload))
            }
            Ok(END) if payload.try_get_u64_le().is_ok_and(|count| count == self.chunks) => {
                if self.at == self.length {
                    Ok(None)
                } else {
                    Err(self.corrupt("data follows its last frame"))
                }
            }
            Ok(END) => Err(self.corrupt("chunks are missing")),
            _ => Err(self.corrupt("a frame of an unknown kind")),
        }
    }
}

/// Writes a snapshot, chunk by chunk. When this returns, the snapshot is durable under its name. After an error, the file
/// occupies no space.
pub(crate) async fn store(
    disk: Disk,
    dir: String,
    snapshot: Snapshot,
) -> Result<SnapshotMetadata, QuorumError> {
    let temporary = format!("{dir}/{TEMPORARY}");
    let stored = write(&disk, &dir, &temporary, snapshot).await;
    if stored.is_err() {
        // If this removal fails, the next startup removes the temporary file.
        let _ = disk.remove(&temporary).await;
    }
    stored
}

async fn write(
    disk: &Disk,
    dir: &str,
    temporary: &str,
    snapshot: Snapshot,
) -> Result<SnapshotMetadata, QuorumError> {
    let Snapshot { metadata, chunks } = snapshot;
    let path = format!("{dir}/{}", file_name(metadata.index));
    let file = disk.open_file(temporary, Open::Create).await.map_err(disk_error("creating", temporary))?;
    file.truncate(0).await.map_err(disk_error("truncating", temporary))?;
    let mut at = 0;
    let mut sequence = FIRST_SEQUENCE;
    let chunk_frames = chunks.map(|chunk| [Bytes::from_static(&[CHUNK]), chunk]);
    for pieces in std::iter::once(head(&metadata)).chain(chunk_frames) {
        at = write_frame(&file, temporary, at, sequence, pieces).await?;
        sequence += 1;
        norn_env::sometimes!("chunk of a local snapshot written, before the next");
    }

    // Each frame so far is a chunk, except for the head.
    let count = sequence - FIRST_SEQUENCE - 1;
    let mut end = BytesMut::new();
    end.put_u8(END);
    end.put_u64_le(count);
    write_frame(&file, temporary, at, sequence, [end.freeze(), Bytes::new()]).await?;
    let sync = file.sync_data();
    task::wait(|| "metadata snapshot: its sync".to_owned(), sync)
        .await
        .map_err(disk_error("syncing", temporary))?;
    norn_env::sometimes!("local snapshot synced, before its rename");
    disk.rename(temporary, &path).await.map_err(disk_error("renaming", &path))?;
    disk.sync_dir(dir).await.map_err(disk_error("syncing the directory of", &path))?;
    Ok(metadata)
}

/// The payload of the first frame.
fn head(metadata: &SnapshotMetadata) -> [Bytes; 2] {
    let metadata = metadata.write_to_bytes().expect("a protobuf message encodes");
    let mut head = BytesMut::with_capacity(5 + metadata.len());
    head.put_u8(VERSION);
    head.put_u32_le(metadata.len() as u32);
    head.put_slice(&metadata);
    [head.freeze(), Bytes::new()]
}

/// Writes one frame. Returns the position after it.
async fn write_frame(
    file: &File,
    path: &str,
    at: u64,
    sequence: u64,
    pieces: [Bytes; 2],
) -> Result<u64, QuorumError> {
    let header = frames::header(sequence, &pieces);
    let [first, second] = pieces;
    let length = (header.len() + first.len() + second.len()) as u64;
    let writing = file.write_at(at, vec![header, first, second]);
    task::wait(|| format!("{path}: the next chunk"), writing).await.map_err(disk_error("writing", path))?;
    Ok(at + length)
}

/// Reads the installed snapshot, which must be the latest, and sends its chunks to the task that restores them.
pub(crate) async fn load_to(
    disk: Disk,
    dir: String,
    metadata: SnapshotMetadata,
    chunks: mpsc::Sender<Bytes>,
) -> Result<(), QuorumError> {
    let newest = Reader::newest(&disk, &dir).await?.filter(|reader| reader.metadata == metadata);
    let mut reader = newest.ok_or_else(|| QuorumError::SnapshotCorrupt {
        file: format!("{dir}/{}", file_name(metadata.index)),
        what: "the latest snapshot is not the installed one",
    })?;
    while let Some(chunk) = reader.next().await? {
        let sending = chunks.send(chunk);
        if task::wait(|| "metadata snapshot: space for a chunk".to_owned(), sending).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

/// The name of a received snapshot that is not installed yet.
fn received_name(metadata: &SnapshotMetadata) -> String {
    format!("{RECEIVED}{:020}-{:020}", metadata.index, metadata.term)
}

/// The index of a received snapshot, from its name.
fn received_index(name: &str) -> Option<u64> {
    let position = name.strip_prefix(RECEIVED)?;
    let (index, _term) = position.split_once('-')?;
    index.parse().ok()
}

/// Returns the index of the snapshot that startup would load from these file names, if the WAL continues from `installed`.
pub(crate) fn newest_index(names: &[&str], installed: Option<&SnapshotMetadata>) -> Option<u64> {
    let named = names.iter().filter_map(|name| numbered_name::parse(PREFIX, name, ""));
    let received = installed.filter(|metadata| names.contains(&received_name(metadata).as_str()));
    named.chain(received.map(|metadata| metadata.index)).max()
}

/// Gives a received snapshot its final name, durably, unless it has it already.
pub(crate) async fn promote_received(
    disk: &Disk,
    dir: &str,
    metadata: &SnapshotMetadata,
) -> Result<(), QuorumError> {
    let received = format!("{dir}/{}", received_name(metadata));
    if disk.exists(&received).await.map_err(disk_error("looking up", &received))? {
        let path = format!("{dir}/{}", file_name(metadata.index));
        disk.rename(&received, &path).await.map_err(disk_error("renaming", &received))?;
        disk.sync_dir(dir).await.map_err(disk_error("syncing the directory of", &path))?;
    }
    Ok(())
}

/// Removes what a crash has left: received snapshots and temporary files.
pub(crate) async fn remove_unfinished(disk: &Disk, dir: &str) -> Result<(), QuorumError> {
    let entries = disk.list(dir).await.map_err(disk_error("listing", dir))?;
    let unfinished = |name: &str| name.starts_with(RECEIVED) || name == TEMPORARY;
    for entry in entries.iter().filter(|entry| unfinished(&entry.name)) {
        let path = format!("{dir}/{}", entry.name);
        disk.remove(&path).await.map_err(disk_error("removing", &path))?;
    }
    Ok(())
}

/// Removes the snapshots that are older than the one at `index`, and received ones up to that index, which Raft would ignore.
/// While the quorum runs, nothing else may remove a received snapshot, since two leaders may send the same one. The removal is
/// durable: snapshots that return after each power loss would pile up.
pub(crate) async fn remove_older(disk: &Disk, dir: &str, index: u64) -> Result<(), QuorumError> {
    let is_old = |name: &str| {
        let is_old_snapshot = numbered_name::parse(PREFIX, name, "").is_some_and(|stored| stored < index);
        is_old_snapshot || received_index(name).is_some_and(|received| received <= index)
    };
    let entries = disk.list(dir).await.map_err(disk_error("listing", dir))?;
    for entry in entries.iter().filter(|entry| is_old(&entry.name)) {
        let path = format!("{dir}/{}", entry.name);
        disk.remove(&path).await.map_err(disk_error("removing", &path))?;
    }
    disk.sync_dir(dir).await.map_err(disk_error("syncing", dir))
}

#[cfg(test)]
mod tests {
    use super::*;
    use norn_env::testing::run;
    use std::path::Path;

    pub(super) fn metadata() -> SnapshotMetadata {
        let mut metadata = SnapshotMetadata { index: 12, term: 3, ..SnapshotMetadata::default() };
        metadata.mut_conf_state().voters.push(1);
        metadata
    }

    pub(super) fn chunks(count: u8) -> Vec<Bytes> {
        (0..count).map(|n| Bytes::from(vec![n; 40])).collect()
    }

    pub(super) async fn stored(root: &Path, chunks: Vec<Bytes>) -> Disk {
        let disk = Disk::open(root).unwrap();
        disk.create_dir_all("m").await.unwrap();
        let snapshot = Snapshot { metadata: metadata(), chunks: Box::new(chunks.into_iter()) };
        assert_eq!(store(disk.clone(), "m".to_owned(), snapshot).await.unwrap(), metadata());
        disk
    }

    async fn loaded(disk: &Disk) -> Result<Vec<Bytes>, QuorumError> {
        let mut chunks = vec![];
        let mut keep = |chunk: &[u8]| {
            chunks.push(Bytes::copy_from_slice(chunk));
            Ok(())
        };
        let found = load(disk, "m", &mut keep).await?;
        assert_eq!(found, Some(metadata()));
        Ok(chunks)
    }

    pub(super) async fn file(disk: &Disk) -> (File, Bytes) {
        let file = disk.open_file(&format!("m/{}", file_name(12)), Open::Write).await.unwrap();
        let bytes = file.read_at(0, file.len().await.unwrap() as usize).await.unwrap();
        (file, bytes)
    }

    #[test]
    fn a_snapshot_reads_back_chunk_by_chunk() {
        run(|| async {
            for count in [0, 1, 5] {
                let root = tempfile::tempdir().unwrap();
                let disk = stored(root.path(), chunks(count)).await;
                assert_eq!(loaded(&disk).await.unwrap(), chunks(count));
            }
        });
    }

    #[test]
    fn a_truncated_or_corrupt_snapshot_is_rejected() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = stored(root.path(), chunks(3)).await;
            let (file, bytes) = file(&disk).await;
            for at in 0..bytes.len() {
                let flipped = vec![vec![bytes[at] ^ 4].into()];
                file.write_at(at as u64, flipped).await.unwrap();
                assert!(loaded(&disk).await.is_err(), "a flip at {at}");
                file.write_at(at as u64, vec![bytes.slice(at..=at)]).await.unwrap();
            }
            assert_eq!(loaded(&disk).await.unwrap(), chunks(3));
            for len in (0..bytes.len()).rev() {
                file.truncate(len as u64).await.unwrap();
                assert!(loaded(&disk).await.is_err(), "{len} bytes are left");
            }
        });
    }

    #[test]
    fn a_received_snapshot_gets_its_final_name_and_temporary_files_are_removed() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = stored(root.path(), chunks(2)).await;
            let received = format!("m/{}", received_name(&metadata()));
            disk.rename(&format!("m/{}", file_name(12)), &received).await.unwrap();
            disk.open_file("m/snapshot.tmp", Open::Create).await.unwrap();
            promote_received(&disk, "m", &metadata()).await.unwrap();
            promote_received(&disk, "m", &metadata()).await.unwrap();
            disk.open_file(&received, Open::Create).await.unwrap();
            remove_unfinished(&disk, "m").await.unwrap();
            assert_eq!(disk.list("m").await.unwrap().len(), 1);
            assert_eq!(loaded(&disk).await.unwrap(), chunks(2));
        });
    }
}
