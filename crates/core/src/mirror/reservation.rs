//! Decides which topic names are reserved for mirrors, and excluded from automatic creation. A local topic would prevent the
//! source's topic from ever being copied.
//!
//! Until the migration is finished, a mirror reserves all names that its patterns select, even if the source
//! lacks them or is unreachable. Excluded and promoted names are free. Afterwards it reserves only the
//! selected names that the source has. The broker then asks the source, and creates the topic if no response
//! arrives within 2 s.
//!
//! A replacement that widens the patterns begins another migration at once, even while all of the mirror's topics are promoted.

use std::sync::Arc;

use super::definition::Selection;
use crate::metadata::{Image, Mirror, is_internal};

/// The names that one mirror may still copy.
#[derive(Debug)]
pub struct Reservation<'a> {
    image: &'a Image,
    mirror: &'a Arc<Mirror>,
    selection: Selection,
}

impl<'a> Reservation<'a> {
    /// The reservations of all mirrors.
    pub fn all(image: &'a Image) -> Vec<Reservation<'a>> {
        image.mirrors().filter_map(|mirror| Reservation::for_mirror(image, mirror)).collect()
    }

    /// Returns the mirror's reservation, or `None` if its patterns are invalid, so that it copies nothing.
    fn for_mirror(image: &'a Image, mirror: &'a Arc<Mirror>) -> Option<Reservation<'a>> {
        let selection = Selection::of(&mirror.name, &mirror.options).ok()?;
        let selection = selection.excluding(&image.mirror_exclusions(&mirror.name)).ok()?;
        Some(Reservation { image, mirror, selection })
    }

    pub fn mirror(&self) -> &'a Mirror {
        self.mirror
    }

    /// Whether the name is reserved, whatever the source has now.
    pub fn covers(&self, name: &str) -> bool {
        // After the migration this cluster is the primary, whose applications must be able to create topics.
        !self.mirror.was_promoted && self.would_copy(name)
    }

    /// The names that the mirror would copy if the source had them, and that a local topic `name` would block. Names collide if
    /// they differ only in `.` and `_`; of those, the two uniform spellings are considered.
    pub fn blocked_by(&self, name: &str) -> Vec<String> {
        if is_internal(name) {
            return vec![];
        }
        let mut spellings = vec![name.to_owned(), name.replace('.', "_"), name.replace('_', ".")];
        spellings.sort();
        spellings.dedup();
        spellings.retain(|spelling| self.would_copy(spelling));
        spellings
    }

    fn would_copy(&self, name: &str) -> bool {
        self.selection.has_topic(name) && !self.image.mirror_has_promoted(&self.mirror.name, name)
    }
}
