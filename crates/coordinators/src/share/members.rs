//! The sessions that use a share-partition, and which of them wait for records.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::share::{Holder, WriteNumber};
use norn_env::clock::Instant;

use super::message::{Join, Waker};

struct Member {
    waker: Waker,
    /// The write that must succeed before the member gets records. That write fails if the stored state was reset.
    admission: WriteNumber,
    /// The time since which the member's requests have been waiting for a write.
    postponed_at: Option<Instant>,
}

/// The members of a share-partition. Bounded by `group.share.max.share.sessions`.
#[derive(Default)]
pub(super) struct Members {
    members: BTreeMap<Holder, Member>,
    departures: FuturesUnordered<BoxFuture<'static, Holder>>,
    /// The members that wait for records, in the order in which they have asked.
    waiting: Vec<Holder>,
    is_waiting: BTreeSet<Holder>,
    /// The members that wait for a write.
    postponed: BTreeSet<Holder>,
    /// Whether a member has found no records at all since the waiting ones were last woken.
    pub has_starved: bool,
}

impl Members {
    pub fn add(&mut self, join: Join, admission: WriteNumber) {
        let Join { holder, waker, present } = join;
        self.members.insert(holder, Member { waker, admission, postponed_at: None });
        self.departures.push(present.map(move |_| holder).boxed());
    }

    /// Waits until a session drops its link, and removes it.
    pub async fn departure(&mut self) -> Holder {
        let Some(holder) = self.departures.next().await else { return std::future::pending().await };
        self.members.remove(&holder);
        self.postponed.remove(&holder);
        if self.is_waiting.remove(&holder) {
            self.waiting.retain(|other| *other != holder);
        }
        holder
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn contains(&self, holder: Holder) -> bool {
        self.members.contains_key(&holder)
    }

    /// Returns the write that admits a member, and the time since which its request, which arrived at `received`, has been asking
    /// for records.
    pub fn requested(
        &self,
        holder: Holder,
        received: Instant,
        now: Instant,
    ) -> Option<(WriteNumber, Instant)> {
        let member = self.members.get(&holder)?;
        Some((member.admission, member.postponed_at.map_or(now, |at| at.max(received))))
    }

    /// Records since when the member's request waits for a write; `None` if it does not wait.
    pub fn set_postponed(&mut self, holder: Holder, since: Option<Instant>) {
        if let Some(member) = self.members.get_mut(&holder) {
            member.postponed_at = since;
            if since.is_some() {
                self.postponed.insert(holder);
            }
        }
    }

    pub fn set_waiting(&mut self, holder: Holder) {
        if self.is_waiting.insert(holder) {
            self.waiting.push(holder);
        }
    }

    pub fn waker(&self, holder: Holder) -> Option<Waker> {
        self.members.get(&holder).map(|member| member.waker.clone())
    }

    pub fn wake(&self, holder: Holder) {
        if let Some(member) = self.members.get(&holder) {
            member.waker.wake();
        }
    }

    /// Wakes the waiting members. The member that has waited longest is woken first, so that they take turns.
    pub fn wake_waiting(&mut self) {
        self.has_starved = false;
        self.is_waiting.clear();
        for holder in std::mem::take(&mut self.waiting) {
            self.wake(holder);
        }
    }

    pub fn wake_postponed(&mut self) {
        for holder in std::mem::take(&mut self.postponed) {
            self.wake(holder);
        }
    }

    pub fn wake_all(&self) {
        for member in self.members.values() {
            member.waker.wake();
        }
    }
}
