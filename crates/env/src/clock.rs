//! Time: the monotonic clock, the wall clock, sleeps and deadlines.
//!
//! In simulation time is virtual, and each node's wall clock may be wrong.
//!
//! # Choosing a timer
//!
//! A timeout or a retry can mask a bug. If a wake-up is lost, the timer fires, the work continues, and a test
//! sees only a delay. The simulator therefore fails a run in which a timer ends a long wait that no injected
//! fault explains. For that check, it must know whether a timer is expected to fire, and the choice of
//! function tells it.
//!
//! The six functions form three pairs. In production, the two functions of a pair behave the same.
//!
//! | to wait | a long wait suggests a bug | a long wait is normal |
//! | --- | --- | --- |
//! | for a duration | [`sleep`] | [`idle_for`] |
//! | until an instant | [`sleep_until`] | [`idle_until`] |
//! | for a future, with a deadline | [`timeout_at`] | [`wait_until`] |
//!
//! Use the left column if work is held up, as when a request waits for another node's response. Use the right
//! column if time is meant to pass: the period of a loop, a throttle, a long poll or an idle connection. The
//! simulator does not check the right column, so it cannot find a hang that one of those timers masks.
//!
//! If a reported wait is long by design, add it to `SITES` in `sim/src/rules/masked_stall/policy.rs`, with its
//! reason.
//!
//! # Choosing among `Work`, `Retries`, `MissedWakeupDetector` and `WatchedTask`
//!
//! These types give the simulator more information. They report nothing in production.
//!
//! - [`Work`] names what a wait depends on, such as one peer. With `Work::timeout_at`, only a fault of that
//!   dependency or of the waiting node explains a delay. With plain [`timeout_at`], a fault anywhere does.
//!   Use `Work::report` when a state machine decides on a retry at a tick, without a timer of its own.
//! - [`Retries`](crate::stall::Retries) replaces [`sleep`] in a retry loop. It adds up the pauses, so that
//!   many short retries count as one long stall. The broker's `Backoff` wraps it with exponential backoff.
//! - [`MissedWakeupDetector`](crate::stall::MissedWakeupDetector) detects a missed wake-up in an event loop that could go to sleep
//!   with work pending. Call `note` before each wait, with whether work is ready.
//! - [`WatchedTask`](crate::watched_task::WatchedTask) detects a background loop that has stopped running. A stuck loop cannot
//!   report its own delay, so it declares its next due time in advance.
//!
//! # A new loop
//!
//! Every background loop holds a `WatchedTask`. A periodic loop looks like this:
//!
//! ```text
//! let watched_task = WatchedTask::new("free space checks");
//! loop {
//!     check().await;
//!     watched_task.due_in(interval);
//!     clock::idle_for(interval).await;
//! }
//! ```
//!
//! An event-driven loop calls `WatchedTask::due_at` with its next deadline, or with `None` if it has none. It waits
//! for that deadline with [`idle_until`]. Within either kind of loop, bound each call with [`timeout_at`] or
//! `Work::timeout_at`, and pause between attempts with `Retries`.
//!
//! Any fault explains an overdue task until `sim/src/rules/lag/jobs.rs` lists what the job depends on.

pub use std::time::{Duration, Instant};

use crate::stall::{Awaited, Kind, Work};

/// The deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadline exceeded")]
pub struct Elapsed;

impl From<Elapsed> for std::io::Error {
    fn from(_: Elapsed) -> Self {
        std::io::ErrorKind::TimedOut.into()
    }
}

/// The monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Milliseconds since 1970 by this node's wall clock, which may jump in both directions.
pub fn wall_ms() -> i64 {
    #[cfg(madsim)]
    return crate::sim::clock::wall_ms();
    #[cfg(not(madsim))]
    match std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH) {
        Ok(after) => after.as_millis() as i64,
        Err(before) => -(before.duration().as_millis() as i64),
    }
}

/// Runs `f`, and measures how long it keeps its thread busy. In simulation a computation takes no virtual time, so the seed decides.
pub fn busy<T>(f: impl FnOnce() -> T) -> (T, Duration) {
    #[cfg(madsim)]
    return (f(), Duration::from_micros(crate::rand::below(200)));
    #[cfg(not(madsim))]
    {
        let began = now();
        (f(), now() - began)
    }
}

/// Delays work for `d`. In production the resolution is a millisecond. Retry loops use [`crate::stall::Retries`].
#[cfg_attr(madsim, track_caller)]
pub fn sleep(d: Duration) -> impl Future<Output = ()> {
    Work::new("", Awaited::Anything).measure(idle_for(d), |_| Kind::Paused)
}

/// Delays work until `at`.
#[cfg_attr(madsim, track_caller)]
pub fn sleep_until(at: Instant) -> impl Future<Output = ()> {
    Work::new("", Awaited::Anything).measure(idle_until(at), |_| Kind::Paused)
}

/// Like [`sleep`], for an intended delay that the simulator must not report as a stall: a period, a throttle, or a fail point's
/// delay.
pub async fn idle_for(d: Duration) {
    idle_until(now() + d).await;
}

/// Like [`idle_for`], until `at`.
pub async fn idle_until(at: Instant) {
    #[cfg(madsim)]
    let mut sleep = std::pin::pin!(crate::sim::timers::Sleep::until(at));
    #[cfg(not(madsim))]
    let mut sleep = std::pin::pin!(tokio::time::sleep_until(at.into()));
    std::future::poll_fn(|cx| {
        let polled = sleep.as_mut().poll(cx);
        if polled.is_pending() {
            crate::wait_report::note_explained();
        }
        polled
    })
    .await;
}

/// Awaits `f`, but no longer than until `at`. `f` is polled at least once, and wins if both are ready.
#[cfg_attr(madsim, track_caller)]
pub fn timeout_at<F: Future>(at: Instant, f: F) -> impl Future<Output = Result<F::Output, Elapsed>> {
    Work::new("", Awaited::Anything).timeout_at(at, f)
}

/// Like [`timeout_at`], for waits in which a timeout is normal, such as a long poll or an idle connection.
pub fn wait_until<F: Future>(at: Instant, f: F) -> impl Future<Output = Result<F::Output, Elapsed>> {
    // An `async fn` would contain `f` twice, and copy it at the first poll.
    #[cfg(madsim)]
    return crate::sim::timers::Timeout::new(at, f);
    #[cfg(not(madsim))]
    futures::TryFutureExt::map_err(tokio::time::timeout_at(at.into(), f), |_| Elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_sleep_takes_its_time() {
        run(|| async {
            let start = now();
            sleep(20 * MS).await;
            assert!(start.elapsed() >= 20 * MS);
            sleep_until(start).await;
        });
    }

    #[test]
    fn the_wall_clock_goes_on() {
        run(|| async {
            let start = wall_ms();
            assert!(start > 1_600_000_000_000);
            sleep(20 * MS).await;
            assert!(wall_ms() >= start + 19);
        });
    }

    #[test]
    fn a_deadline_ends_what_takes_longer_and_only_that() {
        run(|| async {
            let start = now();
            assert_eq!(timeout_at(start + 20 * MS, sleep(2000 * MS)).await, Err(Elapsed));
            assert!(start.elapsed() >= 20 * MS);
            assert_eq!(timeout_at(now() + 2000 * MS, sleep(MS)).await, Ok(()));
            assert_eq!(timeout_at(start, async { 7 }).await, Ok(7));
            assert_eq!(timeout_at(start, std::future::pending::<()>()).await, Err(Elapsed));
        });
    }
}
