//! Shares the schedule between the relays, the control port and the tasks of faults.
//!
//! A relay asks about each request, so it takes a short lock and does not wait for another task.

use std::sync::Arc;

use norn_env::clock::{self, Duration};
use tokio::sync::watch;

use super::schedule::{Moment, Schedule, Verdict};
use super::sighting::Sighting;

#[derive(Clone)]
pub struct Board(Arc<watch::Sender<Schedule>>);

impl Board {
    pub fn new(schedule: Schedule) -> Board {
        Board(Arc::new(watch::Sender::new(schedule)))
    }

    pub fn read<T>(&self, read: impl FnOnce(&Schedule) -> T) -> T {
        read(&self.0.borrow())
    }

    pub fn update(&self, change: impl FnOnce(&mut Schedule)) {
        self.0.send_modify(change);
    }

    /// As [`Schedule::observe`]. A request that changes no fault wakes no task.
    pub fn observe(&self, sighting: &Sighting, moment: Moment) -> Verdict {
        let mut verdict = Verdict::default();
        self.0.send_if_modified(|schedule| {
            verdict = schedule.observe(sighting, moment);
            verdict.has_news
        });
        verdict
    }

    pub async fn until(&self, holds: impl Fn(&Schedule) -> bool) {
        let mut changes = self.0.subscribe();
        while !self.read(&holds) {
            changes.changed().await.expect("the board owns the sender");
        }
    }

    /// As [`Board::until`], for at most `limit`.
    pub async fn wait(&self, limit: Duration, holds: impl Fn(&Schedule) -> bool) {
        let _either = clock::wait_until(clock::now() + limit, self.until(holds)).await;
    }
}
