//! The errors of a load from the store.

use norn_core::tier::FormatError;
use norn_env::objects::{StoreError, StoreErrorKind};

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the object {name:?} cannot be used: {cause}; `norn tier verify` checks all objects")]
    Invalid { name: String, cause: FormatError, checksum: u32 },
    #[error(
        "the object with these records is gone, and {0:?} has another cluster's records at the same \
         offsets; `norn tier list` shows what can be restored"
    )]
    Foreign(String),
}

impl LoadError {
    pub fn invalid(name: String, cause: FormatError, bytes: &[u8]) -> LoadError {
        LoadError::Invalid { name, cause, checksum: crc32c::crc32c(bytes) }
    }

    /// Whether the store works, but the object is missing or corrupt. Another object may have replaced it.
    pub fn is_lost_object(&self) -> bool {
        match self {
            LoadError::Store(cause) => {
                matches!(cause.kind(), StoreErrorKind::NotFound | StoreErrorKind::Length)
            }
            LoadError::Invalid { .. } => self.checksum().is_some(),
            LoadError::Foreign(_) => true,
        }
    }

    /// Returns the checksum of the received bytes, if they may be corrupt.
    pub fn checksum(&self) -> Option<u32> {
        match self {
            LoadError::Invalid { cause: FormatError::Version(_), .. } => None,
            LoadError::Invalid { checksum, .. } => Some(*checksum),
            LoadError::Store(_) | LoadError::Foreign(_) => None,
        }
    }
}
