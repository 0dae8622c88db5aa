//! Reads the small checksummed objects that restores and group coordinators write.

use norn_core::tier::{FormatError, api::Source, restoring::Taken, taken_name};
use norn_env::{objects::StoreErrorKind, task};

use super::{error::TierError, store::Store};

/// The size limit of these objects. It exceeds the size of the offsets marker of the largest topic.
pub(super) const MARK_BYTES_MAX: u64 = 1 << 20;
/// An object counts as corrupt once this many reads have returned the same invalid bytes.
const READS_MAX: usize = 3;
/// Decoding more bytes than this would block other tasks for too long.
const LONG_BYTES: usize = 128 << 10;

/// Returns `None` if the object does not exist.
pub(super) async fn read<T>(
    store: &Store,
    name: &str,
    bytes_max: u64,
    decode: fn(&[u8]) -> Result<T, FormatError>,
) -> Result<Option<T>, TierError> {
    let mut cause = FormatError::Invalid("length");
    let mut first = None;
    let mut is_garbled = false;
    for _ in 0..READS_MAX {
        let bytes = match store.objects.get_whole(name, bytes_max, store.deadline()).await {
            Err(error) if error.kind() == StoreErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == StoreErrorKind::Length => continue,
            read => read?,
        };
        match task::compute(bytes.len() > LONG_BYTES, || decode(&bytes)) {
            Ok(decoded) => return Ok(Some(decoded)),
            Err(error) => cause = error,
        }
        is_garbled |= *first.get_or_insert_with(|| bytes.clone()) != bytes;
    }
    let name = name.to_owned();
    Err(if is_garbled { TierError::Garbled(name) } else { TierError::Corrupt { name, cause } })
}

/// Returns the take-over marker of this topic, if it was taken over.
pub(super) async fn taken(store: &Store, source: &Source) -> Result<Option<Taken>, TierError> {
    read(store, &taken_name(&source.cluster, source.topic_id), MARK_BYTES_MAX, Taken::decode).await
}
