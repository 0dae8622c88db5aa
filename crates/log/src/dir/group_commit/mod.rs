//! Group commits of one disk: the writes of its logs become durable together.
//!
//! Logs submit through the [`queue`], which any number of them share. The [`planner`] decides, without I/O, which
//! files are synced in place, which ranges are copied into the journal, and when the journal records flushed offsets.
//! The [`task`] performs the I/O and keeps the time.
//!
//! A group commit takes everything that is submitted and makes it durable in the way that costs less ([`cost`]): by
//! an fdatasync of each file, several at a time, whose tickets resolve as each completes; or by one copy into the
//! journal and one fdatasync for all. The next group commit gathers meanwhile.
//!
//! A log takes part in one group commit at a time, so that its tickets keep their order and its removal comes last. A
//! slow sync delays its own log only: the next group commit waits for it no longer than a timeout. A failed sync is
//! final for its log; a failed write to the journal takes the directory offline.

mod background;
mod cost;
mod io;
mod journal_writes;
mod log_commit;
mod log_table;
#[cfg(test)]
mod model;
mod planner;
pub(super) mod queue;
mod ring_growth;
mod sync_times;
mod task;
#[cfg(test)]
mod tests;
mod unrecorded;

pub use sync_times::SyncTimes;
pub(super) use task::GroupCommitTask;
