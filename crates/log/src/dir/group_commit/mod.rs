//! Group commits of one disk: the writes of its logs become durable together.
//!
//! Logs submit through the [`queue`], which any number of them share. The [`planner`] decides, without I/O, which
//! files are synced in place, which ranges are copied into the journal, and when the journal records flushed offsets.
//! The [`task`] performs the I/O and keeps the time.
//!
//! A group commit takes everything that is submitted and makes it durable in the way that costs less ([`cost`]): by
//! an fdatasync of each file, several at a time, whose flush futures resolve as each completes; or by one copy into the
//! journal and one fdatasync for all. The next group commit gathers meanwhile.
//!
//! A log takes part in one group commit at a time, so that its flush futures keep their order and its removal comes last. A
//! slow sync delays its own log only: the next group commit waits for it no longer than a timeout. A failed sync is
//! final for its log; a failed write to the journal takes the directory offline.
//!
//! # Why two methods
//!
//! With many busy partitions, one fdatasync per file makes each small write wait for all the others. Sending
//! everything through the journal would instead write large batches twice. So only small writes are copied.
//! Their segments still need an fdatasync before the journal file is reused, but that happens in the
//! background and covers many writes. A large write on an otherwise idle disk starts its own fdatasync at
//! once, and the group commit uses the result. A saturated disk also syncs some of the small writes in place, as
//! far as that raises its throughput ([`balance`]).
//!
//! # Invariants
//!
//! - A flush future resolves only when its bytes would survive a power loss, in the segment or in the journal.
//! - The recorded flushed offset never exceeds what is durable, so recovery can treat an invalid batch below
//!   it as corruption. For a file that was synced in place, the journal records the offset a little later
//!   (`unrecorded`).
//! - A failed fdatasync is not retried. The kernel may have dropped the dirty pages, so a second call could
//!   succeed without them.
//!
//! The planner's model test completes or fails the I/O in any order, and checks after each step what a crash
//! or a power loss would leave.

mod background;
mod balance;
mod cost;
mod io;
mod journal_writes;
mod log_commit;
mod log_table;
#[cfg(test)]
mod model;
mod pause;
mod planner;
pub(super) mod queue;
mod ring_growth;
mod submit;
mod sync_times;
mod syncs;
mod task;
#[cfg(test)]
mod tests;
mod unrecorded;

pub(super) use submit::Submit;
pub use sync_times::SyncTimes;
pub(super) use task::GroupCommitTask;
