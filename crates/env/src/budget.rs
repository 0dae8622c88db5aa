//! Limits on resources in flight, such as buffered bytes or running operations. A task that uses part of a budget holds a
//! [`Permit`], which is passed along with the bytes until they are freed.

use std::borrow::Cow;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};

use crate::pending::{self, PendingWork};
use crate::task;

/// A limit on the amount in flight. Cheap to clone; all clones share one limit. First come, first served.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    name: Cow<'static, str>,
    limit: u32,
    free: Semaphore,
    /// The amount in flight beyond the limit.
    excess: AtomicU64,
    /// The number of acquisitions that had to wait.
    waits: AtomicU64,
    waiting: AtomicUsize,
    contended: Notify,
    pending_work: PendingWork,
}

impl Shared {
    fn in_flight(&self) -> u64 {
        u64::from(self.limit) - self.free.available_permits() as u64 + self.excess.load(Relaxed)
    }

    fn show(&self) {
        self.pending_work.show(|| [("permits", self.in_flight() as usize)]);
    }
}

/// A part of a [`Budget`]. Dropping it frees it.
#[derive(Debug)]
pub struct Permit {
    shared: Arc<Shared>,
    within: u32,
    excess: u64,
}

impl Budget {
    /// Creates a budget. `limit` is at most 2³²-1, and 0 admits nothing. The wait-for report shows `name` after the amount.
    pub fn new(name: impl Into<Cow<'static, str>>, limit: u64) -> Self {
        Self::with(name.into(), limit, PendingWork::default())
    }

    /// Like [`Budget::new`], but the simulator counts the permits as pending work, which must drain when the cluster is idle.
    pub fn of_pending_work(name: &'static str, limit: u64) -> Self {
        Self::with(name.into(), limit, PendingWork::of(name))
    }

    fn with(name: Cow<'static, str>, limit: u64, pending_work: PendingWork) -> Self {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let shared = Arc::new(Shared {
            name,
            limit,
            free: Semaphore::new(limit as usize),
            excess: AtomicU64::new(0),
            waits: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            contended: Notify::new(),
            pending_work,
        });
        pending::show_usage(&shared.name, limit.into(), &shared, Shared::in_flight);
        Budget(shared)
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns whether both are clones of the same budget.
    pub fn is(&self, other: &Budget) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The amount that may be in flight at once.
    pub fn limit(&self) -> u64 {
        self.0.limit.into()
    }

    /// The amount in flight now.
    pub fn in_flight(&self) -> u64 {
        self.0.in_flight()
    }

    pub fn is_exhausted(&self) -> bool {
        self.in_flight() >= self.limit()
    }

    /// Returns the number of acquisitions that had to wait.
    pub fn waits(&self) -> u64 {
        self.0.waits.load(Relaxed)
    }

    /// Waits for a permit. A request for more than the limit takes the whole budget. The caller must apply a timeout.
    pub async fn acquire(&self, amount: usize) -> Permit {
        if let Some(permit) = self.try_acquire(amount) {
            return permit;
        }
        let _waiter = count_waiter(&self.0);
        let within = self.within(amount);
        let acquired =
            task::wait(|| format!("{amount} of {}", self.0.name), self.0.free.acquire_many(within)).await;
        acquired.expect("the semaphore is never closed").forget();
        self.permit(within, 0)
    }

    /// Returns a permit if one is available now and no other task is waiting.
    pub fn try_acquire(&self, amount: usize) -> Option<Permit> {
        let within = self.within(amount);
        self.0.free.try_acquire_many(within).ok()?.forget();
        Some(self.permit(within, 0))
    }

    /// Grants a permit at once, even beyond the limit. Meant for amounts that have another bound, or are already in use.
    pub fn acquire_beyond(&self, amount: usize) -> Permit {
        self.try_acquire(amount).unwrap_or_else(|| {
            self.0.waits.fetch_add(1, Relaxed);
            self.0.excess.fetch_add(amount as u64, Relaxed);
            self.permit(0, amount as u64)
        })
    }

    /// Grants a permit of any size, unless the budget is exhausted. Dropping this kind of permit takes no lock and wakes no
    /// task, so the budget must grant no other kind.
    pub fn try_count(&self, amount: usize) -> Option<Permit> {
        if self.is_exhausted() {
            return None;
        }
        self.0.excess.fetch_add(amount as u64, Relaxed);
        Some(self.permit(0, amount as u64))
    }

    /// Returns whether a task waits for a permit.
    pub fn is_contended(&self) -> bool {
        self.0.waiting.load(Relaxed) > 0
    }

    /// Resolves when a task is waiting for a permit.
    pub async fn contended(&self) {
        loop {
            let mut next = std::pin::pin!(self.0.contended.notified());
            next.as_mut().enable();
            if self.is_contended() {
                return;
            }
            next.await;
        }
    }

    fn within(&self, amount: usize) -> u32 {
        u32::try_from(amount).unwrap_or(u32::MAX).clamp(1, self.0.limit.max(1))
    }

    fn permit(&self, within: u32, excess: u64) -> Permit {
        self.0.show();
        Permit { shared: self.0.clone(), within, excess }
    }
}

impl Permit {
    /// Moves `amount` into a new permit. If this permit holds less, the difference counts beyond the limit.
    pub fn split(&mut self, amount: usize) -> Permit {
        let within = self.within.min(u32::try_from(amount).unwrap_or(u32::MAX));
        let excess = amount as u64 - u64::from(within);
        let moved = self.excess.min(excess);
        self.within -= within;
        self.excess -= moved;
        self.shared.excess.fetch_add(excess - moved, Relaxed);
        self.shared.show();
        Permit { shared: self.shared.clone(), within, excess }
    }

    /// Returns `bytes` in a form that keeps this permit until their last slice is dropped.
    pub fn attach(self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(Charged { bytes, _permit: self })
    }

    /// The share of the limit that this permit holds.
    pub fn amount(&self) -> u64 {
        u64::from(self.within) + self.excess
    }
}

struct Charged<T> {
    bytes: T,
    _permit: Permit,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Charged<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.free.add_permits(self.within as usize);
        self.shared.excess.fetch_sub(self.excess, Relaxed);
        self.shared.show();
    }
}

/// Counts a task as waiting for a permit until the returned guard is dropped. The guard must outlive the wait.
fn count_waiter(shared: &Shared) -> impl Sized {
    shared.waits.fetch_add(1, Relaxed);
    shared.waiting.fetch_add(1, Relaxed);
    shared.contended.notify_waiters();
    DropGuard::new((), move |()| {
        shared.waiting.fetch_sub(1, Relaxed);
        // A cancelled wait returns the amount that the semaphore had already assigned to it, without a `Permit`.
        shared.show();
        if shared.in_flight() == 0 {
            crate::sometimes!("rare: cancelled wait returns the last permits of a budget");
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;

    #[test]
    fn the_parts_of_a_permit_are_freed_one_by_one() {
        crate::testing::run(|| async {
            let budget = Budget::new("bytes", 10);
            let mut whole = budget.acquire(8).await;
            let first = whole.split(5);
            let second = whole.split(6);
            assert_eq!((whole.amount(), budget.in_flight()), (0, 11));
            drop(first);
            assert_eq!(budget.in_flight(), 6);
            drop(second);
            assert_eq!(budget.in_flight(), 0);
        });
    }

    #[test]
    fn what_is_acquired_is_in_flight_until_it_is_dropped() {
        run(|| async {
            let budget = Budget::new("bytes", 100);
            let first = budget.acquire(60).await;
            assert_eq!(budget.in_flight(), 60);
            assert!(budget.try_acquire(41).is_none());
            let beyond = budget.acquire_beyond(1000);
            assert_eq!((budget.in_flight(), budget.waits()), (1060, 1));
            drop(first);
            assert_eq!(budget.in_flight(), 1000);
            drop(beyond);

            // More than there is takes all there is, and nothing takes something.
            let all = budget.acquire(1000).await;
            assert_eq!(budget.in_flight(), 100);
            drop(all);
            let least = budget.acquire(0).await;
            assert_eq!(budget.in_flight(), 1);
            drop(least);
            assert_eq!(budget.in_flight(), 0);
        });
    }

    #[test]
    fn only_the_last_counted_permit_exceeds_the_limit() {
        run(|| async {
            let budget = Budget::new("bytes", 100);
            let permits = [60, 60, 1].map(|amount| budget.try_count(amount));
            assert_eq!((permits.iter().flatten().count(), budget.in_flight()), (2, 120));
            drop(permits);
            assert_eq!(budget.in_flight(), 0);
        });
    }

    #[test]
    fn permits_go_to_those_who_wait_in_their_order() {
        run(|| async {
            let budget = Budget::new("bytes", 100);
            let first = budget.acquire(80).await;
            let mut second = Box::pin(budget.acquire(50));
            assert!(!budget.is_contended());
            assert!(futures::poll!(&mut second).is_pending());
            assert!(budget.is_contended());
            assert!(budget.try_acquire(10).is_none(), "nobody passes one who waits");
            drop(first);
            drop(second.await);
            assert!(!budget.is_contended());
            assert_eq!((budget.in_flight(), budget.waits()), (0, 1));
        });
    }

    #[test]
    fn a_wait_that_is_given_up_leaves_nothing_behind() {
        run(|| async {
            let budget = Budget::new("bytes", 100);
            let first = budget.acquire(80).await;
            let mut second = Box::pin(budget.acquire(50));
            assert!(futures::poll!(&mut second).is_pending());
            drop(second);
            assert!(!budget.is_contended());
            drop(first);
            assert_eq!(budget.in_flight(), 0);
        });
    }

    #[test]
    fn contention_is_noticed_and_a_limit_of_none_admits_nothing() {
        run(|| async {
            let budget = Budget::new("slots", 1);
            let held = budget.acquire(1).await;
            let mut contended = Box::pin(budget.contended());
            assert!(futures::poll!(&mut contended).is_pending());
            let mut waiter = Box::pin(budget.acquire(1));
            assert!(futures::poll!(&mut waiter).is_pending());
            assert!(futures::poll!(&mut contended).is_ready());
            drop(held);
            assert_eq!(waiter.await.amount(), 1);
            assert!(Budget::new("slots", 0).try_acquire(1).is_none());
        });
    }
}
