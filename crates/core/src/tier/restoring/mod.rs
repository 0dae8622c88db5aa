//! The rules of a restore: the `settings` of its topic, the `manifests` of its partitions with their `unlisted` objects,
//! and the `marks` that it leaves in the store.

mod manifests;
mod marks;
mod settings;
#[cfg(test)]
mod tests;
mod unlisted;

pub use manifests::{LateTakeOver, Revival};
pub use marks::{receipts_folder, unfinished_name, Receipt, Taken, RECEIPT_LIFETIME_MS};
pub use settings::TopicSurvey;
