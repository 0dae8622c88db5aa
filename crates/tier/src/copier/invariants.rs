//! Invariants of a copier's uploads, listings and manifests. Only debug builds check them.

use norn_core::{
    metadata::Tier,
    tier::{BuiltObject, Footer},
};
use norn_env::clock::{self, Instant};
use norn_protocol::{batch::BatchIter, types::Offset};

use super::draft::Draft;

const CHECKED_BYTES_MAX: u64 = 64 << 10;

/// Checks an object that was read from the log with a target size of `bytes`.
pub(super) fn check_upload(object: &BuiltObject, last_stable: Offset, bytes: u64, chunk_bytes: u64) {
    let entry = &object.entry;
    let [.., last_read, footer] = object.parts.as_slice() else { return };
    assert!(
        entry.bytes < bytes + last_read.len() as u64,
        "no batches may be added to a full object: {entry:?}"
    );
    if entry.bytes > CHECKED_BYTES_MAX {
        return;
    }

    let reads = object.parts.iter().rev().skip(1);
    let batches = reads.flat_map(|read| BatchIter::new(read).map_while(Result::ok));
    let headers: Vec<_> = batches.map(|(header, _)| header).collect();
    assert!(
        headers.iter().all(|header| header.base_offset < last_stable),
        "only records below the last stable offset may be uploaded: {entry:?}"
    );
    assert_eq!(
        entry.copied_ms == 0,
        entry.max_timestamp >= 0
            && headers.iter().all(|header| header.is_empty() || header.max_timestamp >= 0),
        "an object must record its upload time exactly if it has no records, or a batch without a timestamp: {entry:?}"
    );

    let Ok(Footer { chunks, .. }) = Footer::decode(footer, entry) else { return };
    for chunk in chunks.iter().filter(|chunk| u64::from(chunk.len) > chunk_bytes) {
        let is_one_batch = headers.iter().any(|header| header.total_len() == chunk.len as usize);
        assert!(is_one_batch, "a chunk above the chunk size must consist of a single batch: {chunk:?}");
    }
    assert!(
        chunks.is_sorted_by(|one, next| u64::from(one.len) + u64::from(next.len) > chunk_bytes),
        "adjacent chunks must be too large to merge into one: {chunks:?}"
    );
}

/// Checks a draft whose sweeper has made any due listing for `tier`, and plans the next one for `list_at`.
pub(super) fn check_listed(draft: &Draft<'_>, tier: &Tier, list_at: Option<Instant>) {
    let led = draft.led;
    // A leader that may be deposed abandons its listing.
    if led.snapshot().is_none_or(|snapshot| snapshot.tier != *tier) {
        return;
    }
    assert!(
        !draft.needs_listing && draft.base.is_inspected,
        "a draft must be inspected and need no further listing after its folder was listed"
    );
    let latest = clock::now() + led.context.settings.sweep_interval;
    assert!(list_at.is_some_and(|at| at <= latest), "a folder must be listed once per sweep interval");
}

/// The time of a leader's last commit of a manifest.
#[derive(Default)]
pub(super) struct LastCommit(Option<Instant>);

/// Checks the draft that follows a commit.
pub(super) fn check_committed(draft: &Draft<'_>, last: &mut LastCommit) {
    assert!(
        draft.uploads.is_empty() && draft.base.amendments.is_empty(),
        "a draft must have no uploads or amendments left after its commit"
    );
    let now = clock::now();
    if let Some(before) = last.0.replace(now) {
        let interval = draft.led.context.manifest_interval();
        assert!(before + interval <= now, "manifests must be at least one manifest interval apart");
    }
}
