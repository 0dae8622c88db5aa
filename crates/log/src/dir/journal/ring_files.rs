//! The files of the journal's ring: opened at startup, and preallocated when the ring needs another.
//!
//! All files exist before the first frame is written, and one that is not in use is empty. So startup can tell a lost file from
//! an unused one.

use super::JournalConfig;
use super::entry;
use super::ring::{Ring, SEQUENCES_UNSURE};
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::dir::log_state::{LogState, LogStates};
use crate::frames;
use crate::observation::UnusedJournalFiles;
use crate::reserve;
use bytes::Bytes;
use norn_env::clock::{self, Duration};
use norn_env::disk::{File, Open};
use std::ops::{Range, RangeInclusive};

/// Directory of the ring's files. No log can have this name.
pub(in crate::dir) const DIR: &str = ".journal";
/// Bytes of zeros per write when a file is preallocated. Linux caches a write in folios of up to its length, and each later sync
/// of a frame goes through the whole folio. On ext4 that sync took 326 µs after writes of 64 KiB, and 371 µs after those of 1 MiB.
const PREPARE_CHUNK_BYTES: usize = 128 << 10;
/// Bytes of zeros per sync. Group commits wait behind it at the device: for 20 ms if a whole file is synced at once.
const PREPARE_SYNC_BYTES: u64 = 1 << 20;
/// If one fsync takes longer than this, the rest of the file is synced in one go. The first writes to a new directory wait for
/// the whole file.
const PREPARE_SYNC_SLOW: Duration = Duration::from_millis(100);
/// The pause before a write that has found the disk full is repeated.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn path(index: usize) -> String {
    format!("{DIR}/{index:04}")
}

/// Opens the ring once everything in it is durable in the segments. Its first frame is a checkpoint, which is durable before
/// anything is appended: no later startup replays older frames. `newest` is the file with the latest frame, if the journal was
/// read.
///
/// # Errors
/// Also if no file can be written while something is known of a log. Without its flushed offset, a later start would take corrupt
/// records for a torn write, and truncate them. The newest file, or the clean-shutdown marker, stays as it was then.
pub(in crate::dir) async fn open_ring(
    files: &Files,
    config: JournalConfig,
    next_sequence: u64,
    logs: &LogStates,
    newest: Option<&str>,
) -> Result<Ring, DirError> {
    let checkpoint_bytes = entry::encode_checkpoint(0, logs).len();
    let wanted_len = config.file_bytes_for(checkpoint_bytes);
    let lens = config.file_bytes.max((checkpoint_bytes + frames::HEADER_LEN) as u64)..=wanted_len;
    let OpenFiles { mut found, outgrown } = open_files(files, config, lens, newest).await?;
    let newest = newest.and_then(|newest| (0..config.files).find(|index| path(*index) == newest));
    let first =
        first_file(files, JournalConfig { file_bytes: wanted_len, ..config }, &mut found, newest, logs).await;

    let unused: Vec<String> = (0..config.files).filter(|index| found[*index].is_none()).map(path).collect();

    // The previous process may have written valid frames that it never synced, and that this startup has not seen. Their
    // sequences are skipped, so that such a frame is never mistaken for a new one.
    let mut ring = Ring::new(config, vec![None; config.files], first, next_sequence + SEQUENCES_UNSURE);
    for (index, slot) in found.into_iter().enumerate() {
        if let Some((file, len)) = slot {
            ring.prepared(index, file, len);
        }
    }
    if let Some(write) = ring.plan_rotation(None, || logs.clone()) {
        let path = write.file.path().to_owned();
        // The replay may have filled the disk, and a copy-on-write file system needs space even in a preallocated file.
        let attempt = || write.file.write_at(write.position, write.buffers.clone());
        reserve::with(&files.disk, attempt).await.map_err(files.error("writing", &path))?;
        write.file.sync_data().await.map_err(files.error("syncing", &path))?;
        ring.written(&write);
    }
    if !ring.is_used() && logs.values().any(LogState::is_needed) {
        norn_env::sometimes!("rare: startup finds no space for a journal file");
        let error = std::io::Error::other(
            "no journal file can be written to record how much of each log is durable; free at least \
             internal.journal.file.bytes of disk space, or lower that setting",
        );
        return Err(files.error("beginning", DIR)(error));
    }
    if let Some(path) = outgrown {
        empty(&files.disk, &path).await.map_err(files.error("emptying", &path))?;
    }
    norn_env::observe!(UnusedJournalFiles { root: files.disk.root().to_owned(), paths: unused });
    Ok(ring)
}

/// The index of the file that the ring begins with. It is not the newest one, which has the only record of the logs'
/// states until the checkpoint in another file is durable. If there is no other, this prepares one.
async fn first_file(
    files: &Files,
    config: JournalConfig,
    found: &mut [Option<(File, u64)>],
    newest: Option<usize>,
    logs: &LogStates,
) -> usize {
    let next = newest.map_or(0, |newest| newest + 1) % config.files;
    let mut others = (next..config.files).chain(0..next);
    if let Some(other) = others.find(|index| found[*index].is_some() && Some(*index) != newest) {
        return other;
    }

    let newest = newest.filter(|newest| found[*newest].is_some());
    if newest.is_none() && logs.is_empty() {
        return next;
    }
    match prepare(&files.disk, next, 0..config.file_bytes).await {
        Ok(file) => {
            found[next] = Some((file, config.file_bytes));
            next
        }
        Err(error) => {
            tracing::warn!(
                dir = files.dir(),
                %error,
                "cannot prepare a journal file; if this startup is interrupted, the next one scans more of the logs"
            );
            newest.unwrap_or(next)
        }
    }
}

/// The ring's files as found on disk.
struct OpenFiles {
    /// The files of a usable size, with their lengths.
    found: Vec<Option<(File, u64)>>,
    /// The newest file, if it has another size.
    outgrown: Option<String>,
}

/// Opens the ring's files that have one of these lengths. Files of other lengths, as after an interrupted preparation, are
/// emptied: their content is in the segments. The newest file stays, since it has the only record of the logs' states.
async fn open_files(
    files: &Files,
    config: JournalConfig,
    lens: RangeInclusive<u64>,
    newest: Option<&str>,
) -> Result<OpenFiles, DirError> {
    let disk = &files.disk;
    disk.create_dir_all(DIR).await.map_err(files.error("creating", DIR))?;
    // The previous process may have died before it synced the directory entries of a log or of a journal file. This process is
    // about to write data there that must survive a power loss.
    disk.sync_dir("").await.map_err(files.error("syncing the directory of", DIR))?;
    let mut found: Vec<Option<(File, u64)>> = vec![None; config.files];
    let mut outgrown = None;
    for (index, slot) in found.iter_mut().enumerate() {
        let path = path(index);
        *slot = Some((disk.open_file(&path, Open::Create).await.map_err(files.error("opening", &path))?, 0));
    }
    for entry in disk.list(DIR).await.map_err(files.error("listing", DIR))? {
        let slot = found
            .iter_mut()
            .enumerate()
            .find(|(index, _)| path(*index).ends_with(&format!("/{}", entry.name)));
        match slot {
            Some((_, Some((_, len)))) if lens.contains(&entry.len) => {
                *len = entry.len;
                continue;
            }
            Some((_, slot)) => *slot = None,
            None => {}
        }
        let path = format!("{DIR}/{}", entry.name);
        if newest == Some(path.as_str()) {
            outgrown = Some(path);
            continue;
        }
        if entry.len > 0 {
            empty(disk, &path).await.map_err(files.error("emptying", &path))?;
        }
    }
    disk.sync_dir(DIR).await.map_err(files.error("syncing", DIR))?;
    Ok(OpenFiles { found, outgrown })
}

/// Writes to a file of the ring, followed by an fdatasync if `synced`.
///
/// On a copy-on-write file system, even a preallocated file needs new blocks. A write that finds none frees the reserve, and is
/// repeated until there is space. To the logs that wait for it, the disk hangs meanwhile. A failed fsync is never repeated.
pub(in crate::dir) async fn write(
    disk: norn_env::disk::Disk,
    file: File,
    position: u64,
    buffers: Vec<Bytes>,
    synced: bool,
) -> std::io::Result<()> {
    let mut has_waited = false;
    loop {
        let written = if synced {
            file.write_and_sync(position, buffers.clone()).await
        } else {
            file.write_at(position, buffers.clone()).await
        };
        if !written.as_ref().is_err_and(crate::error::is_full) || file.has_failed_sync() {
            return written;
        }

        if !has_waited {
            tracing::warn!(dir = %disk.root().display(), "the disk is full, so the journal waits for free space");
            has_waited = true;
        }
        let _may_fail = crate::reserve::free(&disk).await;
        clock::sleep(FULL_DISK_PAUSE).await;
    }
}

/// Takes a file out of use, durably.
async fn empty(disk: &norn_env::disk::Disk, path: &str) -> std::io::Result<()> {
    shorten(disk, path, 0).await
}

async fn shorten(disk: &norn_env::disk::Disk, path: &str, len: u64) -> std::io::Result<()> {
    let file = disk.open_file(path, Open::Write).await?;
    file.truncate(len).await?;
    file.sync_data().await
}

/// Preallocates these bytes of a file of the ring; see [`fill`]. After an error, they occupy no space.
pub(in crate::dir) async fn prepare(
    disk: &norn_env::disk::Disk,
    index: usize,
    bytes: Range<u64>,
) -> std::io::Result<File> {
    let prepared = fill(disk, index, bytes.clone()).await;
    if prepared.is_err() {
        // Otherwise the next attempt overwrites it.
        let _ = shorten(disk, &path(index), bytes.start).await;
    }
    prepared
}

/// Fills a file of the ring with zeros. Syncs of later writes then change no metadata of the file
/// system: 36 µs instead of 56 for 4 KiB on the machine of the bench notes.
async fn fill(disk: &norn_env::disk::Disk, index: usize, bytes: Range<u64>) -> std::io::Result<File> {
    let file_bytes = bytes.end;
    let file = disk.open_file(&path(index), Open::Create).await?;
    file.allocate(file_bytes).await?;
    let zeros = Bytes::from(vec![0; PREPARE_CHUNK_BYTES.min(file_bytes as usize)]);
    let mut position = bytes.start;
    let mut is_slow = false;
    while position < file_bytes {
        let length = zeros.len().min((file_bytes - position) as usize);
        file.write_at(position, vec![zeros.slice(..length)]).await?;
        position += length as u64;
        if (position.is_multiple_of(PREPARE_SYNC_BYTES) && !is_slow) || position == file_bytes {
            let began = clock::now();
            file.sync_data().await?;
            is_slow = clock::now() - began > PREPARE_SYNC_SLOW;
        }
    }
    disk.sync_dir(DIR).await?;
    Ok(file)
}
