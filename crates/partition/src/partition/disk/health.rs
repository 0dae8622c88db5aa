//! Connects a partition's replica, which times every operation on the log, with the health of its data directory.

use norn_core::{
    metadata::FlushMode,
    replica::{Event, Headroom},
};
use norn_env::clock::{self, Duration, Instant};
use tracing::{debug, warn};

use crate::partition::state::PartitionState;

impl PartitionState {
    /// Must be called before each operation that occupies the log, other than a write.
    pub fn operation_began(&mut self) {
        self.availability.set_busy(true);
        // No other event may follow until the operation ends.
        if self.report(Event::OperationStarted) {
            self.publish();
        }
    }

    pub fn operation_ended(&mut self) {
        self.availability.set_busy(false);
        self.report(Event::OperationEnded);
        self.check_stall_ended();
    }

    /// Like [`Self::operation_began`], for a write of records. The replica knows of the write already.
    pub fn write_began(&mut self) {
        self.availability.set_busy(true);
    }

    /// Must be called before the replica learns of the end. Under `flush.mode=async`, the write itself counts as the flush.
    pub fn write_ended(&mut self) {
        self.availability.set_busy(false);
        if self.context.config.flush_mode == FlushMode::Async
            && let Some(began) = self.replica.write_began()
        {
            self.availability.dir.flushed(began);
        }
    }

    /// Like [`Self::step`], for an event that rarely has consequences. Returns whether it had any.
    fn report(&mut self, event: Event) -> bool {
        self.replica.step(event, clock::now(), &mut self.actions);
        let has_actions = !self.actions.is_empty();
        if has_actions {
            self.execute_actions();
        }
        has_actions
    }

    /// When the next tick must check for a stall.
    pub fn stall_deadline(&self) -> Option<Instant> {
        if self.availability.is_stalled() { None } else { self.replica.stalls_at() }
    }

    pub fn check_stall_began(&mut self, now: Instant) {
        if self.stall_deadline().is_some_and(|deadline| deadline <= now)
            && let Some(since) = self.replica.waits_since()
        {
            self.availability.begin_stall(&self.context.id, since, self.context.limits.stall);
            self.publisher.invalidate();
        }
    }

    pub fn check_stall_ended(&mut self) {
        if self.availability.is_stalled() && self.replica.stalls_at().is_none_or(|at| clock::now() < at) {
            self.availability.end_stall(&self.context.id);
            self.publisher.invalidate();
        }
    }

    /// Passes the state of the data directory to the replica.
    pub fn follow_dir(&mut self) {
        let headroom = self.context.free_space.headroom();
        self.report(Event::HeadroomMeasured(headroom));

        let is_hung = self.availability.dir.status().is_hung;
        self.report(Event::DirectoryHung(is_hung));
    }

    /// Resigns if an in-sync follower waits for a read that hangs. The read may be of another log in the same data directory.
    pub fn resign_if_replication_stalled(&mut self) {
        for follower in self.replication.blocked_by_read(&self.context, self.context.limits.stall) {
            if self.report(Event::ReplicationStalled { follower }) {
                norn_env::sometimes!("rare: leader resigns because a read for its follower hangs");
            }
        }
    }

    /// Resigns from a leader epoch that cannot start, because the operation that it waits for hangs.
    pub fn decline_election_if_stalled(&mut self) {
        if self.availability.is_stalled() && self.leadership.decline_election(&self.context, &self.replica) {
            norn_env::sometimes!("replica elected during a hanging operation resigns");
            self.publisher.invalidate();
        }
    }

    pub fn report_slow_disk(&self, time: Duration, others: Duration) {
        norn_env::sometimes!("disk is slower than those of the other replicas");
        warn!(
            log = %self.context.id,
            "the disk is slow: it flushes records in {time:?}, and those of the other replicas in {others:?}. This replica \
             leaves the ISR while enough others are in it. If norn_log_file_write_backs_total keeps rising, writes wait \
             because too few files may be open: raise the limit of open files (ulimit -n). Otherwise check the disk, or raise \
             log.dir.slow.factor"
        );
    }

    /// Logs once per leader epoch that the leader cannot resign.
    pub fn report_no_successor(&mut self) {
        if self.leadership.note_stay(&self.replica) {
            warn!(
                log = %self.context.id,
                "this broker stays the leader although its disk is slow, full or unreadable, because the other replicas lack \
                 records that it has acknowledged with acks=1. It resigns once they have caught up. To fail over now and lose \
                 those records, kill the broker with SIGKILL"
            );
        }
    }

    /// Records why the replica resigns.
    pub fn note_resignation(&self) {
        if self.availability.is_offline() {
            return;
        }
        if self.context.free_space.headroom() != Headroom::Enough {
            norn_env::sometimes!("leader hands over for want of disk space");
            debug!(log = %self.context.id, "handing the partition to a replica with more free space");
        } else if self.availability.is_busy() && !self.replica.is_writing() {
            norn_env::sometimes!("leader resigns during an operation that is not a write");
        }
    }
}
