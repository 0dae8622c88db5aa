//! The names in one directory, and their changes.

use std::collections::BTreeMap;
use std::time::Instant;

use super::tree::{Ino, Place};

#[derive(Clone, Debug, Default)]
pub(super) struct Dir {
    pub(super) names: BTreeMap<String, Ino>,
    pub(super) durable: BTreeMap<String, Ino>,
}

/// A directory change that is not durable yet.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum DirChange {
    Link { at: Place, ino: Ino, made: Instant },
    Unlink { at: Place, ino: Ino, made: Instant },
    Rename { from: Place, to: Place, ino: Ino, made: Instant },
}

impl DirChange {
    pub(super) fn ino(&self) -> Ino {
        match self {
            DirChange::Link { ino, .. } | DirChange::Unlink { ino, .. } | DirChange::Rename { ino, .. } => {
                *ino
            }
        }
    }

    /// The name that the change creates or removes.
    pub(super) fn target(&self) -> &Place {
        match self {
            DirChange::Link { at, .. } | DirChange::Unlink { at, .. } | DirChange::Rename { to: at, .. } => {
                at
            }
        }
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        let source = match self {
            DirChange::Link { .. } | DirChange::Unlink { .. } => None,
            DirChange::Rename { from, .. } => Some(from),
        };
        source.into_iter().chain([self.target()])
    }

    /// Applies the change to the durable names.
    pub(super) fn apply(&self, dirs: &mut BTreeMap<Ino, Dir>) {
        let mut set = |(dir, name): &Place, ino: Option<Ino>| {
            // Without the directory, its names are gone too.
            let Some(dir) = dirs.get_mut(dir) else { return };
            match ino {
                Some(ino) => dir.durable.insert(name.clone(), ino),
                None => dir.durable.remove(name),
            };
        };
        match self {
            DirChange::Link { at, ino, .. } => set(at, Some(*ino)),
            DirChange::Unlink { at, .. } => set(at, None),
            DirChange::Rename { from, to, ino, .. } => {
                set(from, None);
                set(to, Some(*ino));
            }
        }
    }
}
