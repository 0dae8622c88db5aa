//! Before a round that will be long anyway, yields so that connections can pass on the requests that they have received.
//!
//! Most of a visit's cost comes from cache misses and a system call, so a second batch for the same partition is nearly free.

use norn_env::{
    clock::{self, Duration},
    task,
};

use super::ready::ReadyQueue;

/// A round is preceded by one yield for this many ready partitions, up to [`YIELDS_MAX`].
pub(super) const READY_PER_YIELD: usize = 16;
const YIELDS_MAX: usize = 32;

/// A yield takes as long as the other tasks need, so the gathering also ends after this time.
const TIME_MAX: Duration = Duration::from_millis(25);

pub(super) async fn gather(ready: &ReadyQueue, ready_per_yield: usize) {
    let began = clock::now();
    let mut yields = 0;
    let mut elapsed = Duration::ZERO;
    while yields_again(ready.count() / ready_per_yield, yields, elapsed) {
        yield_to_others().await;
        yields += 1;
        elapsed = clock::now() - began;
    }
}

fn yields_again(wanted: usize, done: usize, elapsed: Duration) -> bool {
    done < wanted.min(YIELDS_MAX) && elapsed < TIME_MAX
}

pub(super) async fn yield_to_others() {
    task::idle(|| "the other tasks that are ready".into(), tokio::task::yield_now()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_round_waits_and_both_limits_end_its_wait() {
        let yields = |ready: usize, each: Duration| {
            let goes_on = |done: &usize| yields_again(ready / READY_PER_YIELD, *done, each * *done as u32);
            (0..1000).take_while(goes_on).count()
        };
        assert_eq!([1, 15, 16, 100, 10_000].map(|ready| yields(ready, Duration::ZERO)), [0, 0, 1, 6, 32]);
        assert_eq!(yields(10_000, Duration::from_millis(10)), 3);
    }
}
