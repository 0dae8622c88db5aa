//! Wakes one task at the earliest of many instants, with few madsim timers.
//!
//! A madsim `Sleep` leaves a timer behind for each poll, and cannot remove it. So a queue of deadlines keeps the
//! deadlines itself, and sets a timer only for an instant before all existing ones. `Sleep::reset` also allows less
//! than the millisecond that madsim's own sleeps take.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use madsim::time::{Sleep, TimeHandle};

use crate::sync::Mutex;

struct State {
    /// The instants for which a timer is set, with the earliest last.
    armed: Vec<Instant>,
    sleep: Pin<Box<Sleep>>,
    driver: Option<Waker>,
}

pub(crate) struct Alarm {
    state: Mutex<State>,
}

impl Alarm {
    pub(crate) fn new(time: &TimeHandle) -> Self {
        let sleep = Box::pin(time.sleep(Duration::ZERO));
        Self { state: Mutex::new(State { armed: vec![], sleep, driver: None }) }
    }

    /// Sets the task to wake, which must check its queue at every poll.
    pub(crate) fn drive(&self, waker: &Waker) {
        self.state.lock().driver.get_or_insert_with(|| waker.clone()).clone_from(waker);
    }

    /// Ensures that the task is woken at `at` or earlier.
    pub(crate) fn arm(&self, at: Instant, now: Instant) {
        let mut state = self.state.lock();
        let State { armed, sleep, driver } = &mut *state;
        // Before its first poll the task needs no wakeup, since that poll checks everything.
        let Some(driver) = driver else { return };
        while armed.last().is_some_and(|earliest| *earliest <= now) {
            armed.pop();
        }
        if at <= now {
            driver.wake_by_ref();
        } else if armed.last().is_none_or(|earliest| at < *earliest) {
            armed.push(at);
            sleep.as_mut().reset(at);
            let pending = sleep.as_mut().poll(&mut Context::from_waker(driver)).is_pending();
            assert!(pending, "the alarm time is in the future");
        }
    }
}
