//! Decides when a leader stores a share-partition, and what has to wait for a write.
//!
//! An acknowledgement applies in memory at once, and is confirmed when a later write is committed. One write
//! is in flight, and the next covers all changes since, so nothing is rolled back. A rejected write drops the
//! state with its locks, and the task reads the state again.
//!
//! A leader delivers records from its state in memory, and may have been deposed without knowing it. Its
//! successor could then confirm the acceptance of a record that the old leader delivers again. Invariant:
//! once the acceptance of a record is confirmed, no later request gets that record.
//!
//! A read cannot prove leadership, because a deposed share coordinator may still answer it. A committed write
//! does prove that no other leader has taken the state over, and that nobody has reset it. So each write acts
//! as a lease:
//!
//! - A leader writes the state back before its first delivery, and again for each new session. That write
//!   fences earlier leaders.
//! - A leader delivers only to requests that arrived at most `LEASE` after a successful write began.
//! - A new leader confirms nothing until `LEASE_WAIT` after its first write. Its predecessor's lease has then
//!   expired.
//!
//! The lease assumes that the two brokers' clocks run at roughly the same speed. They need not show the same
//! time.

use std::time::{Duration, Instant};

/// The leader's lease: how long after the start of a successful state write it may deliver records. A busy leader writes far more
/// often anyway.
const LEASE: Duration = Duration::from_millis(250);
/// How long a new leader waits for its predecessor's lease to expire. The margin allows for clock drift.
const LEASE_WAIT: Duration = Duration::from_millis(300);

/// Numbers the writes of one task, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct WriteNumber(u64);

#[derive(Clone, Copy, Debug)]
struct Write {
    number: WriteNumber,
    began: Instant,
}

impl Write {
    fn proves(self, needed: WriteNumber, requested: Instant) -> bool {
        self.number >= needed && requested <= self.began + LEASE
    }
}

/// Tracks the writes of one share-partition's state, and the lease that they give its leader.
#[derive(Debug, Default)]
pub struct Writes {
    /// The number of the last write that has begun.
    begun: WriteNumber,
    is_required: bool,
    in_flight: Option<Write>,
    committed: Option<Write>,
    /// Whether an earlier leader can still renew its lease.
    has_predecessor: bool,
    /// The time at which the lease of an earlier leader is over.
    confirms_from: Option<Instant>,
}

impl Writes {
    /// Records that the state was read. It may come from a deposed coordinator, so it is valid only once it is written back.
    pub fn loaded(&mut self, is_of_earlier_leader: bool) {
        self.has_predecessor |= is_of_earlier_leader;
        self.is_required = true;
        self.in_flight = None;
        self.committed = None;
    }

    /// Asks for a write that begins from now on, and returns its number.
    pub fn require(&mut self) -> WriteNumber {
        self.is_required = true;
        WriteNumber(self.begun.0 + 1)
    }

    /// Whether to write the current state now.
    pub fn begin(&mut self, now: Instant) -> bool {
        let begins = self.is_required && self.in_flight.is_none();
        if begins {
            self.begun.0 += 1;
            self.is_required = false;
            self.in_flight = Some(Write { number: self.begun, began: now });
        }
        begins
    }

    /// Records that the write in flight is committed.
    pub fn succeeded(&mut self, now: Instant) {
        self.committed = self.in_flight.take();
        if std::mem::take(&mut self.has_predecessor) {
            self.confirms_from = Some(now + LEASE_WAIT);
        }
    }

    /// Whether a member may get the records that it requested at the time `requested`. `needed` is the write that its admission has
    /// required. If not, a write that allows the delivery is in flight or required.
    pub fn permits_delivery(&mut self, needed: WriteNumber, requested: Instant) -> bool {
        let proves = |write: Option<Write>| write.is_some_and(|write| write.proves(needed, requested));
        self.is_required |= !proves(self.committed) && !proves(self.in_flight);
        proves(self.committed)
    }

    /// Whether an acknowledgement that has required this write may be confirmed.
    pub fn permits_confirmation(&self, needed: WriteNumber, now: Instant) -> bool {
        self.committed.is_some_and(|write| write.number >= needed) && self.waits_until(now).is_none()
    }

    /// The end of the predecessor's lease, while that lasts.
    pub fn waits_until(&self, now: Instant) -> Option<Instant> {
        self.confirms_from.filter(|from| now < *from)
    }

    /// Returns whether all changes are stored, and a later task of this leader would have nothing to wait for.
    pub fn is_idle(&self, now: Instant) -> bool {
        !self.is_required && self.in_flight.is_none() && self.waits_until(now).is_none()
    }
}
