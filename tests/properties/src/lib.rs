//! Properties that hold for any bytes from the network, from a disk, or from a file that a person wrote.
//!
//! Each property is a function of bytes that panics on a violation. The fuzzer calls it (`fuzz/`, `make fuzz`). The
//! tests call it too, with random and with nearly valid bytes.

mod commands;
mod compaction;
mod config_file;
mod format1;
mod frame_decoder;
mod group_record;
mod keys;
mod log_recovery;
mod message_set;
mod mirror_source;
mod producer_snapshot;
mod record_batch;
mod recovery_report;
mod sasl;
mod share_record;
mod tier_object;
mod transaction_record;

pub use commands::commands;
pub use compaction::compaction;
pub use config_file::config_file;
pub use format1::format1;
pub use frame_decoder::frame_decoder;
pub use group_record::group_record;
pub use keys::keys;
pub use log_recovery::log_recovery;
pub use message_set::message_set;
pub use mirror_source::mirror_source;
pub use producer_snapshot::producer_snapshot;
pub use record_batch::record_batch;
pub use recovery_report::recovery_report;
pub use sasl::sasl;
pub use share_record::share_record;
pub use tier_object::tier_object;
pub use transaction_record::transaction_record;

#[cfg(test)]
mod nearly;
