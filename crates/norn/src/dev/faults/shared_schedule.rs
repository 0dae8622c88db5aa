//! Shares the schedule between the relays, the control port and the tasks of faults.
//!
//! A relay asks about each request, so it takes a short lock and does not wait for another task.

use std::sync::Arc;

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use tokio::sync::watch;

use super::Fault;
use super::fault::{Moment, Verdict};
use super::observed_request::ObservedRequest;
use super::schedule::Schedule;

/// When a fault became due, and when it healed or failed.
#[derive(Clone, Copy)]
pub struct Period {
    pub began: Instant,
    pub ended: Option<Instant>,
}

#[derive(Clone)]
pub struct SharedSchedule {
    schedule: Arc<watch::Sender<Schedule>>,
    /// The periods of the due faults, in the same order.
    periods: Arc<Mutex<Vec<Period>>>,
}

impl SharedSchedule {
    pub fn new(schedule: Schedule) -> SharedSchedule {
        SharedSchedule { schedule: Arc::new(watch::Sender::new(schedule)), periods: Arc::default() }
    }

    pub fn read<T>(&self, read: impl FnOnce(&Schedule) -> T) -> T {
        read(&self.schedule.borrow())
    }

    pub fn update(&self, change: impl FnOnce(&mut Schedule)) {
        self.schedule.send_modify(change);
        self.update_periods();
    }

    /// As [`Schedule::observe`]. A request that changes no fault wakes no task.
    pub fn observe(&self, observed: &ObservedRequest, moment: Moment) -> Verdict {
        let mut verdict = Verdict::default();
        self.schedule.send_if_modified(|schedule| {
            verdict = schedule.observe(observed, moment);
            verdict.has_news
        });
        if verdict.has_news {
            self.update_periods();
        }
        verdict
    }

    fn update_periods(&self) {
        let now = clock::now();
        let schedule = self.schedule.borrow();
        let mut periods = self.periods.lock();
        periods.resize(schedule.due().len(), Period { began: now, ended: None });
        for (id, period) in schedule.due().iter().zip(periods.iter_mut()) {
            if !schedule.fault(*id).is_active() {
                period.ended.get_or_insert(now);
            }
        }
    }

    /// The faults that have become due, in that order, each with its period.
    pub fn timeline(&self) -> Vec<(Fault, Period)> {
        let schedule = self.schedule.borrow();
        let periods = self.periods.lock().clone();
        schedule.due().iter().map(|id| schedule.fault(*id).clone()).zip(periods).collect()
    }

    pub async fn until(&self, holds: impl Fn(&Schedule) -> bool) {
        let mut changes = self.schedule.subscribe();
        while !self.read(&holds) {
            changes.changed().await.expect("the board owns the sender");
        }
    }

    /// As [`SharedSchedule::until`], for at most `limit`.
    pub async fn wait(&self, limit: Duration, holds: impl Fn(&Schedule) -> bool) {
        let _either = clock::wait_until(clock::now() + limit, self.until(holds)).await;
    }
}
