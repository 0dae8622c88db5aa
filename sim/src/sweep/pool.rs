//! Parallel work with results that do not depend on scheduling.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use norn_env::sync::Mutex;

/// The first of `count` items for which `test` holds. Items after a known match are not tested.
pub fn first(jobs: usize, count: usize, test: impl Fn(usize) -> bool + Sync) -> Option<usize> {
    let next = AtomicUsize::new(0);
    let found = AtomicUsize::new(usize::MAX);
    std::thread::scope(|threads| {
        for _ in 0..jobs.min(count) {
            threads.spawn(|| {
                loop {
                    let item = next.fetch_add(1, Relaxed);
                    if item >= count.min(found.load(Relaxed)) {
                        return;
                    }
                    if test(item) {
                        found.fetch_min(item, Relaxed);
                    }
                }
            });
        }
    });
    Some(found.into_inner()).filter(|found| *found < count)
}

/// Applies `work` to each item, and returns the results in order.
pub fn each<T: Send>(jobs: usize, count: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let done = Mutex::new(BTreeMap::new());
    first(jobs, count, |item| {
        let made = work(item);
        done.lock().insert(item, made);
        false
    });
    done.into_inner().into_values().collect()
}

/// Runs `work` on `jobs` threads, and returns one of their errors.
pub fn workers(jobs: usize, work: impl Fn() -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    each(jobs, jobs, |_| work()).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_match_does_not_depend_on_scheduling() {
        for jobs in 1..5 {
            let slow = |item: usize| {
                std::thread::sleep(std::time::Duration::from_millis(if item == 3 { 20 } else { 0 }));
                item == 3 || item > 5
            };
            assert_eq!(first(jobs, 20, slow), Some(3));
            assert_eq!(first(jobs, 3, |_| false), None);
            assert_eq!(first(jobs, 0, |_| true), None);
        }
    }

    #[test]
    fn results_are_in_the_order_of_the_items() {
        assert_eq!(each(3, 10, |item| item * 2), (0..10).map(|item| item * 2).collect::<Vec<_>>());
    }
}
