//! Shows the simulator the work that has needed a timer to go on. Without a fault, such a timer masks a hang.
//!
//! [`clock::sleep`] and [`clock::timeout_at`] report themselves. This module is for code that knows more: what its work waits for, or
//! that several pauses belong to the same work. Production reports nothing, and reads no clock for it.
//!
//! The module doc of [`crate::clock`] says when to use each of these types.

use std::panic::Location;

use crate::clock::{self, Duration, Elapsed, Instant};

/// The shortest wait that is reported. Shorter waits are too frequent, and occur even in the fastest simulated cluster.
const REPORTED_FROM: Duration = Duration::from_millis(50);

/// The dependency that work waits for. The simulator tolerates a stall only during a fault of that dependency or of the work's
/// own node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The work may depend on any part of the cluster.
    Anything,
    /// The node with this id.
    Peer(i32),
    /// The registration or the handshake of the process with this incarnation id. Neither arrives if the process is a clone.
    Admission([u8; 16]),
    /// The quorum or the controller.
    Metadata,
    /// The replicas of a partition.
    Partition { topic: [u8; 16], index: i32 },
    /// One replica of a partition.
    Replica { topic: [u8; 16], index: i32, node: i32 },
}

/// The way in which a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The wait timed out.
    Expired,
    /// The wait has ended before its deadline. If it was long, a timer elsewhere may have ended it.
    Completed,
    /// The work slept, usually as a backoff before a retry.
    Paused,
    /// A connection has failed, and is opened again.
    Reconnected,
    /// A missed wake-up: the work was ready while its task waited for something else.
    MissedWakeup,
    /// A timer found work that an event should have triggered earlier. No delay can explain that.
    LostWakeup,
}

/// The report of a wait that may be a stall masked by a timer. The simulator observes these values.
#[derive(Clone, Copy, Debug)]
pub struct MaskedStall {
    pub work: Work,
    pub kind: Kind,
    /// How long the work has waited in all.
    pub waited: Duration,
    /// The part of `waited` since the last attempt began.
    pub last_attempt: Duration,
}

/// The description of an operation whose waits are reported to the simulator.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// What the work tries to do, such as "reach the controller". It is empty if only the site is known.
    pub name: &'static str,
    pub awaited: Awaited,
    pub site: &'static Location<'static>,
}

impl Work {
    /// Describes the work at the caller's place in the source.
    #[track_caller]
    #[inline]
    pub fn new(name: &'static str, awaited: Awaited) -> Work {
        Work { name, awaited, site: Location::caller() }
    }

    /// Reports a wait that this crate's timers do not report, such as a timeout that a state machine detects on a tick.
    #[inline]
    pub fn report(self, kind: Kind, waited: Duration) {
        crate::observe!(MaskedStall { work: self, kind, waited, last_attempt: waited });
    }

    /// Like [`clock::timeout_at`], with this description in its report.
    pub fn timeout_at<F: Future>(
        self,
        at: Instant,
        f: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        let kind = |outcome: &Result<F::Output, Elapsed>| match outcome {
            Ok(_) => Kind::Completed,
            Err(Elapsed) => Kind::Expired,
        };
        self.measure(clock::wait_until(at, f), kind)
    }

    /// Reports for how long `future` was pending.
    #[cfg(madsim)]
    pub(crate) fn measure<F: Future, K: Fn(&F::Output) -> Kind>(self, future: F, kind: K) -> Measured<F, K> {
        Measured { future, kind, work: self, pending: None }
    }

    #[cfg(not(madsim))]
    pub(crate) fn measure<F: Future, K: Fn(&F::Output) -> Kind>(self, future: F, _kind: K) -> F {
        future
    }
}

/// Runs a search for stalled work, which must have no side effects. Production skips it.
#[inline]
pub fn inspect(search: impl FnOnce()) {
    if cfg!(madsim) {
        search();
    }
}

/// Measures time in a simulation. In production it has no size, and stays at zero.
#[derive(Clone, Copy, Debug)]
struct Stopwatch {
    #[cfg(madsim)]
    began: Instant,
}

impl Stopwatch {
    #[inline]
    fn start() -> Stopwatch {
        Stopwatch {
            #[cfg(madsim)]
            began: clock::now(),
        }
    }

    #[inline]
    fn elapsed(self) -> Duration {
        #[cfg(madsim)]
        return clock::now() - self.began;
        #[cfg(not(madsim))]
        Duration::ZERO
    }
}

/// The backoff sleeps between the retries of one operation. They are summed, so that many short sleeps count like one long stall.
#[derive(Debug)]
pub struct Retries {
    work: Work,
    all: Stopwatch,
    attempt: Stopwatch,
}

impl Retries {
    /// Begins the first attempt.
    #[track_caller]
    #[inline]
    pub fn begin(name: &'static str, awaited: Awaited) -> Retries {
        let all = Stopwatch::start();
        Retries { work: Work::new(name, awaited), all, attempt: all }
    }

    /// Waits for `pause` before the next attempt.
    pub async fn pause(&mut self, pause: Duration) {
        self.pause_until(clock::now() + pause).await;
    }

    /// Waits until `at` before the next attempt.
    pub async fn pause_until(&mut self, at: Instant) {
        clock::idle_until(at).await;
        crate::observe!(MaskedStall {
            work: self.work,
            kind: Kind::Paused,
            waited: self.all.elapsed(),
            last_attempt: self.attempt.elapsed(),
        });
        self.attempt = Stopwatch::start();
    }
}

/// A detector of missed wake-ups: a task waits although it has work, which then depends on an unrelated event or a timer.
#[derive(Debug, Default)]
pub struct MissedWakeupDetector(Option<Stopwatch>);

impl MissedWakeupDetector {
    /// Notes whether the work is ready. The task calls this before each of its waits.
    pub fn note(&mut self, work: Work, is_ready: bool) {
        let waited = self.0.map_or(Duration::ZERO, Stopwatch::elapsed);
        if waited >= REPORTED_FROM {
            work.report(Kind::MissedWakeup, waited);
        }

        if is_ready {
            self.0.get_or_insert_with(Stopwatch::start);
        } else {
            self.0 = None;
        }
    }
}

#[cfg(madsim)]
pin_project_lite::pin_project! {
    /// The future of [`Work::measure`].
    pub(crate) struct Measured<F, K> {
        #[pin]
        future: F,
        kind: K,
        work: Work,
        pending: Option<Stopwatch>,
    }
}

#[cfg(madsim)]
impl<F: Future, K: Fn(&F::Output) -> Kind> Future for Measured<F, K> {
    type Output = F::Output;

    fn poll(self: std::pin::Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<F::Output> {
        let this = self.project();
        let polled = this.future.poll(cx);
        if let std::task::Poll::Ready(output) = &polled {
            let waited = this.pending.take().map_or(Duration::ZERO, Stopwatch::elapsed);
            if waited >= REPORTED_FROM {
                this.work.report((this.kind)(output), waited);
            }
        } else {
            this.pending.get_or_insert_with(Stopwatch::start);
        }
        polled
    }
}

#[cfg(all(test, madsim))]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use super::*;
    use crate::sync::Mutex;
    use crate::testing::run;

    const SECOND: Duration = Duration::from_secs(1);

    /// The kind and the seconds of each masked stall that `work` reports from this file.
    async fn reports(work: impl Future<Output = ()>) -> Vec<(Kind, u64)> {
        let all = Arc::new(Mutex::new(vec![]));
        let shared = all.clone();
        crate::sim::probes::add_observer(move |value| {
            if let Some(masked_stall) = value
                .downcast_ref::<MaskedStall>()
                .filter(|masked_stall| masked_stall.work.site.file() == file!())
            {
                shared.lock().push((masked_stall.kind, masked_stall.waited.as_secs()));
            }
        });
        work.await;
        let reported = all.lock();
        reported.clone()
    }

    #[test]
    fn timers_report_their_callers_unless_their_end_is_ordinary() {
        run(|| async {
            let work = async {
                clock::sleep(SECOND).await;
                let _ = clock::timeout_at(clock::now() + 2 * SECOND, pending::<()>()).await;
                let _ = clock::timeout_at(clock::now() + 9 * SECOND, clock::idle_for(3 * SECOND)).await;
                let _ = clock::wait_until(clock::now() + SECOND, pending::<()>()).await;
            };
            assert_eq!(reports(work).await, [(Kind::Paused, 1), (Kind::Expired, 2), (Kind::Completed, 3)]);
        });
    }

    #[test]
    fn the_pauses_of_one_piece_of_work_add_up() {
        run(|| async {
            let work = async {
                let mut retries = Retries::begin("ask", Awaited::Metadata);
                retries.pause(SECOND).await;
                retries.pause(SECOND).await;
            };
            assert_eq!(reports(work).await, [(Kind::Paused, 1), (Kind::Paused, 2)]);
        });
    }

    #[test]
    fn only_waits_with_ready_work_are_missed_wakeups() {
        run(|| async {
            let work = async {
                let mut wakeup_detector = MissedWakeupDetector::default();
                for is_ready in [false, true, true, false, false] {
                    wakeup_detector.note(Work::new("answer", Awaited::Anything), is_ready);
                    clock::idle_for(SECOND).await;
                }
            };
            assert_eq!(reports(work).await, [(Kind::MissedWakeup, 1), (Kind::MissedWakeup, 2)]);
        });
    }
}
