//! Shares one linearizable read of the metadata among all callers that wait at the same time.
//!
//! Any client can cause such a wait, with a denied request or a login. Their reads must not fill the quorum's queue.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use norn_env::{
    budget::Budget,
    clock::{self, Instant},
};

pub(super) struct SharedRead {
    /// A single permit, held by the caller that performs the read.
    reader: Budget,
    /// The sequence numbers of the last read that has started, and of the last one that has succeeded.
    begun: AtomicU64,
    succeeded: AtomicU64,
}

impl Default for SharedRead {
    fn default() -> SharedRead {
        let reader = Budget::new("the shared read of the metadata", 1);
        SharedRead { reader, begun: AtomicU64::new(0), succeeded: AtomicU64::new(0) }
    }
}

impl SharedRead {
    /// Waits until a read that starts after this call has succeeded, or until the deadline. `read` is polled only if no other
    /// caller has made such a read, and returns whether it succeeded.
    pub async fn join(&self, deadline: Instant, read: impl Future<Output = bool>) {
        let before = self.begun.load(SeqCst);
        let Ok(_permit) = clock::timeout_at(deadline, self.reader.acquire(1)).await else { return };
        if self.succeeded.load(SeqCst) <= before {
            let number = self.begun.fetch_add(1, SeqCst) + 1;
            if read.await {
                self.succeeded.store(number, SeqCst);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use norn_env::clock::Duration;

    use super::*;

    #[test]
    fn those_who_arrive_during_a_read_share_the_next_one() {
        norn_env::testing::run(|| async {
            let shared = SharedRead::default();
            let reads = AtomicU64::new(0);
            let read = || async {
                reads.fetch_add(1, SeqCst);
                clock::sleep(Duration::from_millis(200)).await;
                true
            };
            let deadline = clock::now() + Duration::from_secs(600);
            join_all((0..20).map(|_| shared.join(deadline, read()))).await;
            assert_eq!(reads.load(SeqCst), 2);
        });
    }
}
