//! The rules of a restore: the `settings` of its topic, the `manifests` of its partitions with their `unlisted` objects,
//! and the `marks` that it leaves in the store.

mod manifests;
mod marks;
mod settings;
#[cfg(test)]
mod tests;
mod unlisted;

pub use manifests::{LateTakeOver, Revival};
pub use marks::{OFFSETS_MARKER_LIFETIME_MS, OffsetsMarker, Taken, offsets_markers_folder, unfinished_name};
pub use settings::TopicScan;
