//! The write-ahead log of the metadata quorum: segmented, checksummed, synced with each append.
//!
//! Its records are opaque: the quorum's entries, hard states and snapshot records. Each has an index, by which old
//! segments are removed after a snapshot. The log is append-only: an owner replaces a suffix by appending the
//! replacement, and its replay lets later records win. So a crash cannot separate a truncation from what replaces the
//! records. Each append is one frame, one write and one fdatasync.

mod cursor;
mod error;
mod segment;
#[cfg(test)]
mod tests;

pub use cursor::Cursor;
pub use error::{REMEDY, WalError};

use crate::{frames, reserve};
use bytes::Bytes;
use norn_env::disk::{Disk, File, Open};
use std::collections::VecDeque;

/// Limits of a WAL.
#[derive(Debug, Clone, Copy)]
pub struct WalConfig {
    /// A segment of this size is closed.
    pub segment_bytes: u64,
}

/// A record of the WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// [`Wal::drop_prefix`] may remove the record once a snapshot covers this index.
    pub index: u64,
    pub payload: Bytes,
}

/// A summary of the WAL's recovery, for the startup log line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WalRecovery {
    pub segments: usize,
    pub records: u64,
    /// The truncated torn tail: file, position, bytes. None of it was ever acknowledged.
    pub torn_tail: Option<(String, u64, u64)>,
    /// The initial value of [`Wal::next_sequence`].
    pub next_sequence: u64,
}

/// A segment on disk.
#[derive(Debug)]
struct Segment {
    first_sequence: u64,
    /// Highest index of the segment's records; 0 while it has none.
    max_index: u64,
    bytes: u64,
}

/// An open WAL, which one task owns. After any method fails, the WAL is permanently stopped.
#[derive(Debug)]
pub struct Wal {
    disk: Disk,
    dir: String,
    config: WalConfig,
    sealed: VecDeque<Segment>,
    active: Segment,
    file: File,
    next_sequence: u64,
    stopped: bool,
}

impl Wal {
    /// Opens the WAL in `dir`, or creates it, and passes every record to `visit` in the order of the appends. When it
    /// returns, a torn tail is truncated, and all visited records are durable.
    pub async fn open(
        disk: Disk,
        dir: &str,
        config: WalConfig,
        visit: &mut (dyn FnMut(Record) + Send),
    ) -> Result<(Wal, WalRecovery), WalError> {
        Wal::open_if(disk, dir, config, visit, |_| Ok(())).await
    }

    /// Like [`Wal::open`], but only if `accept` approves the recovery result. Otherwise no file is changed.
    pub async fn open_if<E: From<WalError>>(
        disk: Disk,
        dir: &str,
        config: WalConfig,
        visit: &mut (dyn FnMut(Record) + Send),
        accept: impl FnOnce(&WalRecovery) -> Result<(), E>,
    ) -> Result<(Wal, WalRecovery), E> {
        create_dir(&disk, dir).await?;
        let RecoveredSegments { mut segments, last, next_sequence, report } =
            read_segments(&disk, dir, Open::Write, visit).await?;
        accept(&report)?;

        // The last process may have died before it synced the name of a segment, or of a snapshot beside them.
        disk.sync_dir(dir).await.map_err(WalError::disk("syncing", dir))?;
        if let Some(last) = last.as_ref().filter(|last| last.length > 0) {
            truncate_and_sync_tail(last).await?;
        }

        let (active, file) = match (segments.pop_back(), last) {
            (Some(active), Some(last)) => (active, last.file),
            _ => create_segment(&disk, dir, next_sequence).await?,
        };
        let wal = Wal {
            disk,
            dir: dir.to_owned(),
            config,
            sealed: segments,
            active,
            file,
            next_sequence,
            stopped: false,
        };
        Ok((wal, report))
    }

    /// Appends a batch and makes it durable: one write, one fdatasync.
    pub async fn append(&mut self, records: &[Record]) -> Result<(), WalError> {
        if self.stopped {
            return Err(WalError::Stopped);
        }
        if records.is_empty() {
            return Ok(());
        }

        // The WAL also stops if the caller drops this future: what is durable then is unknown.
        self.stopped = true;
        let is_full = self.active.bytes >= self.config.segment_bytes;
        if self.active.bytes > 0 && (is_full || norn_env::buggify!("a short metadata WAL segment", 0.1)) {
            let (next, file) = create_segment(&self.disk, &self.dir, self.next_sequence).await?;
            self.sealed.push_back(std::mem::replace(&mut self.active, next));
            self.file = file;
        }

        let mut pieces = segment::encode_batch(records);
        pieces.insert(0, frames::header(self.next_sequence, &pieces));
        let length: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        let path = || path(&self.dir, self.active.first_sequence);
        let write = || self.file.write_at(self.active.bytes, pieces.clone());
        reserve::with(&self.disk, write).await.map_err(WalError::disk("writing", path()))?;
        self.file.sync_data().await.map_err(WalError::disk("syncing", path()))?;
        self.file.check_name().await.map_err(WalError::disk("writing", path()))?;
        self.active.bytes += length;

        let max_index = records.iter().map(|record| record.index).max().unwrap_or(0);
        self.active.max_index = self.active.max_index.max(max_index);
        self.next_sequence += 1;
        self.stopped = false;
        Ok(())
    }

    /// Fails if another process has deleted a segment, so that a restart could not replay the WAL.
    pub async fn check_files(&self) -> Result<(), WalError> {
        for segment in self.sealed.iter().chain([&self.active]) {
            let file = path(&self.dir, segment.first_sequence);
            if self.disk.was_deleted(&file).await {
                return Err(WalError::Deleted { file });
            }
        }
        Ok(())
    }

    /// Removes the segments whose records all have an index of at most `index`, oldest first, but never the active segment. The
    /// caller must have a durable snapshot at `index` or later, and must have re-appended any other record that the log still
    /// needs.
    pub async fn drop_prefix(&mut self, index: u64) -> Result<(), WalError> {
        if self.stopped {
            return Err(WalError::Stopped);
        }
        while let Some(oldest) = self.sealed.pop_front_if(|oldest| oldest.max_index <= index) {
            let path = path(&self.dir, oldest.first_sequence);
            self.stopped = true;
            self.disk.remove(&path).await.map_err(WalError::disk("removing", &path))?;
            // Each removal is synced before the next: in another order, a crash could leave a gap.
            self.disk.sync_dir(&self.dir).await.map_err(WalError::disk("syncing", &self.dir))?;
            self.stopped = false;
        }
        Ok(())
    }

    /// The sequence of the next append. It never falls in the life of a WAL, and all earlier appends are durable.
    pub fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Total bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| segment.bytes).sum::<u64>() + self.active.bytes
    }
}

/// Passes every record in `dir` to `visit`, as [`Wal::open`] does, but changes nothing. Another process may own the WAL: what
/// it appends meanwhile may be missing, and may look like a torn tail.
pub async fn read(
    disk: &Disk,
    dir: &str,
    visit: &mut (dyn FnMut(Record) + Send),
) -> Result<WalRecovery, WalError> {
    Ok(read_segments(disk, dir, Open::Read, visit).await?.report)
}

/// What the segments on disk contain, beside their records.
struct RecoveredSegments {
    segments: VecDeque<Segment>,
    last: Option<LastSegment>,
    next_sequence: u64,
    report: WalRecovery,
}

/// The file of the last segment.
struct LastSegment {
    file: File,
    path: String,
    length: u64,
    /// All complete frames. A torn tail may follow them in the file.
    valid: Bytes,
}

async fn read_segments(
    disk: &Disk,
    dir: &str,
    how: Open,
    visit: &mut (dyn FnMut(Record) + Send),
) -> Result<RecoveredSegments, WalError> {
    let entries = disk.list(dir).await.map_err(WalError::disk("listing", dir))?;
    let names: Vec<u64> = entries.iter().filter_map(|entry| segment::parse_name(&entry.name)).collect();
    let mut found = RecoveredSegments {
        segments: VecDeque::with_capacity(names.len()),
        last: None,
        next_sequence: names.first().copied().unwrap_or(1),
        report: WalRecovery { segments: names.len(), ..WalRecovery::default() },
    };
    for (n, first_sequence) in names.iter().copied().enumerate() {
        let path = path(dir, first_sequence);
        let corrupt = |at, what| WalError::Corrupt { file: path.clone(), at, what };
        if first_sequence != found.next_sequence {
            return Err(corrupt(0, "frames are missing before it"));
        }

        let file = disk.open_file(&path, how).await.map_err(WalError::disk("opening", &path))?;
        let length = file.len().await.map_err(WalError::disk("reading", &path))?;
        let bytes = file.read_at(0, length as usize).await.map_err(WalError::disk("reading", &path))?;
        let last = n + 1 == names.len();
        let place = if last { segment::Place::Last } else { segment::Place::Sealed };
        let recovered = segment::recover(first_sequence, &bytes, place).map_err(|error| match error {
            segment::SegmentError::Corrupt { at, what } => corrupt(at, what),
            segment::SegmentError::Newer { version } => WalError::Newer { file: path.clone(), version },
        })?;
        if let Some(torn) = recovered.torn {
            found.report.torn_tail = Some((path.clone(), recovered.end, torn));
        }
        found.report.records += recovered.records.len() as u64;

        let max_index = recovered.records.iter().map(|record| record.index).max().unwrap_or(0);
        found.segments.push_back(Segment { first_sequence, max_index, bytes: recovered.end });
        found.next_sequence = recovered.next_sequence;
        recovered.records.into_iter().for_each(&mut *visit);
        found.last = Some(LastSegment { file, path, length, valid: bytes.slice(..recovered.end as usize) });
    }
    found.report.next_sequence = found.next_sequence;
    Ok(found)
}

/// Makes the valid part of the last segment durable, and truncates the rest.
///
/// After a failed sync, the operating system may have pages in its cache that are not on disk and count as clean. A
/// sync alone would skip them, and leave a hole before the next frames. So the valid part is written again.
async fn truncate_and_sync_tail(last: &LastSegment) -> Result<(), WalError> {
    let LastSegment { file, path, length, valid } = last;
    if *length > valid.len() as u64 {
        norn_env::sometimes!("write-ahead log recovered by truncating a torn tail");
        file.truncate(valid.len() as u64).await.map_err(WalError::disk("truncating", path))?;
    }
    file.write_at(0, vec![valid.clone()]).await.map_err(WalError::disk("writing", path))?;
    file.sync_data().await.map_err(WalError::disk("syncing", path))
}

fn path(dir: &str, first_sequence: u64) -> String {
    format!("{dir}/{}", segment::file_name(first_sequence))
}

async fn create_dir(disk: &Disk, dir: &str) -> Result<(), WalError> {
    disk.create_dir_all(dir).await.map_err(WalError::disk("creating", dir))?;
    let parent = dir.rsplit_once('/').map_or("", |(parent, _)| parent);
    disk.sync_dir(parent).await.map_err(WalError::disk("syncing", parent))
}

/// Creates an empty segment. Its directory entry is durable before anything is written to it.
async fn create_segment(disk: &Disk, dir: &str, first_sequence: u64) -> Result<(Segment, File), WalError> {
    let path = path(dir, first_sequence);
    let create = || disk.open_file(&path, Open::CreateNew);
    let file = reserve::with(disk, create).await.map_err(WalError::disk("creating", &path))?;
    disk.sync_dir(dir).await.map_err(WalError::disk("syncing", dir))?;
    Ok((Segment { first_sequence, max_index: 0, bytes: 0 }, file))
}
