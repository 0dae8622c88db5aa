//! The rules of a restore: the `settings` of its topic, the `ledgers` of its partitions with their `unlisted` objects,
//! and the `marks` that it leaves in the store.

mod ledgers;
mod marks;
mod settings;
#[cfg(test)]
mod tests;
mod unlisted;

pub use ledgers::{LateTakeOver, Revival};
pub use marks::{receipts_folder, unfinished_name, Receipt, Taken, RECEIPT_LIFETIME_MS};
pub use settings::TopicSurvey;
