//! Measures the lag of the groups that this broker coordinates. It reads their positions from the coordinators, and requests the
//! high watermarks from the leaders.
//!
//! A measurement reads every group, since any of them may be the one that lags most. It runs in its own task, so that it completes
//! even if it takes longer than a scrape can wait. The next scrape then shows its result.

use std::{collections::BTreeSet, sync::Arc};

use norn_coordinators::{
    coordinator::{CoordinatorHandle, Coordinators, await_response},
    share::start_offsets,
};
use norn_core::group::{Committed, CommittedKey, Coordinator, Position, Topics};
use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
    task,
};
use norn_node::controller::Controller;
use norn_partition::partition::readable_offsets;
use norn_protocol::{
    ErrorCode,
    types::{Offset, PartitionId},
};
use tokio::sync::watch;

use super::group_lags::{GroupLags, LagSums};

/// The timeout for one query of a coordinator, and for one round of requests to other nodes.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a scrape waits for a measurement. Prometheus's default scrape timeout is 10 s.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The number of offsets that a coordinator reads per query, which takes about a millisecond.
const OFFSETS_AT_ONCE: usize = 2000;
/// The number of positions that one round of requests to other nodes covers. This bounds memory use and the size of the requests.
const POSITIONS_AT_ONCE: usize = 50_000;

/// A method of the coordinator that reads one page of positions.
type ReadPage =
    fn(&Coordinator, Option<&CommittedKey>, usize, &dyn Topics) -> (Vec<Committed>, Option<CommittedKey>);

pub(super) struct ConsumerLag {
    controller: Controller,
    groups: Arc<Coordinators>,
    series_max: usize,
    /// The task of the last measurement. Only one runs at a time.
    measuring: Mutex<Option<task::Handle<()>>>,
    latest: watch::Sender<Latest>,
}

#[derive(Default)]
struct Latest {
    lags: GroupLags,
    is_measuring: bool,
    /// The number of completed measurements.
    completed: u64,
}

impl ConsumerLag {
    pub fn new(controller: Controller, groups: Arc<Coordinators>, series_max: usize) -> ConsumerLag {
        let latest = watch::Sender::new(Latest::default());
        ConsumerLag { controller, groups, series_max, measuring: Mutex::default(), latest }
    }

    /// Measures the lags. If another measurement is under way, waits for that one instead.
    pub async fn measure(&self) {
        let mut results = self.latest.subscribe();
        let completed = results.borrow().completed;
        if self.latest.send_if_modified(Latest::begin) {
            self.start();
        }

        let finished = async { results.wait_for(|latest| latest.completed > completed).await.is_ok() };
        let finished = clock::timeout_at(clock::now() + WAIT_MAX, finished);
        if task::wait(|| "the measurement of consumer lag".into(), finished).await.is_err() {
            self.latest.send_modify(|latest| latest.lags.is_partial |= latest.completed == completed);
        }
    }

    fn start(&self) {
        let measurement =
            Measurement { controller: self.controller.clone(), positions: vec![], sums: LagSums::default() };
        let coordinators = self.groups.all();
        let series_max = self.series_max;
        let latest = self.latest.clone();
        // The lock is held across the spawn, so that this handle cannot replace that of a later measurement.
        let mut measuring = self.measuring.lock();
        *measuring = Some(task::spawn("the measurement of consumer lag", async move {
            let sums = measurement.run(coordinators).await;
            let lags = task::compute(sums.count() > OFFSETS_AT_ONCE, || sums.finish(series_max));
            latest.send_modify(|latest| {
                *latest = Latest { lags, is_measuring: false, completed: latest.completed + 1 }
            });
        }));
    }

    pub fn latest(&self) -> GroupLags {
        self.latest.borrow().lags.clone()
    }
}

impl Latest {
    /// Returns whether the caller has to start a measurement.
    fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.is_measuring, true)
    }
}

struct Measurement {
    controller: Controller,
    /// The positions that wait for the high watermarks of their partitions.
    positions: Vec<(CommittedKey, PartitionId, Position)>,
    sums: LagSums,
}

impl Measurement {
    async fn run(mut self, coordinators: Vec<CoordinatorHandle>) -> LagSums {
        let mut shares = vec![];
        for coordinator in &coordinators {
            let read = async {
                // In this order, a partition whose first commit arrives meanwhile does not count twice.
                self.read(coordinator, Coordinator::committed, Position::Committed).await?;
                self.read(coordinator, Coordinator::without_commits, |_| Position::NoCommit).await?;
                start_offsets::list(coordinator, &mut shares, usize::MAX, step_deadline()).await
            };
            let is_complete = read.await == Ok(true);
            self.sums.is_partial |= !is_complete;
        }

        for requests in shares.chunks(POSITIONS_AT_ONCE) {
            let (starts, is_complete) =
                start_offsets::ask(&self.controller, requests.to_vec(), step_deadline()).await;
            self.sums.is_partial |= !is_complete;
            self.add(starts, Position::ShareStart).await;
        }
        self.sum_positions().await;
        self.sums
    }

    /// Adds all pages of one coordinator.
    async fn read(
        &mut self,
        coordinator: &CoordinatorHandle,
        read_page: ReadPage,
        position: fn(Offset) -> Position,
    ) -> Result<(), ErrorCode> {
        let most = norn_env::limit!("offsets that are read at once for the lag", OFFSETS_AT_ONCE, 2..6);
        let mut key: Option<CommittedKey> = None;
        loop {
            let deadline = step_deadline();
            let image = self.controller.image();
            let query =
                coordinator.query(deadline, move |groups| read_page(groups, key.as_ref(), most, &*image));
            let response = query.await?;
            let reply = await_response(response, deadline).await?;
            let (page, next) = reply?;
            self.add(page, position).await;
            if next.is_none() {
                return Ok(());
            }
            key = next;
        }
    }

    async fn add(&mut self, offsets: Vec<Committed>, position: fn(Offset) -> Position) {
        for Committed { key, topic_id, offset } in offsets {
            let id = PartitionId::new(topic_id, key.partition);
            self.positions.push((key, id, position(offset)));
        }
        if self.positions.len() >= POSITIONS_AT_ONCE {
            self.sum_positions().await;
        }
    }

    /// Requests the high watermarks for the waiting positions, and adds their lags to the sums.
    async fn sum_positions(&mut self) {
        let is_long = self.positions.len() > OFFSETS_AT_ONCE;
        let partitions: Vec<PartitionId> = task::compute(is_long, || {
            let mut distinct = BTreeSet::new();
            distinct.extend(self.positions.iter().map(|(_, id, _)| *id));
            distinct.into_iter().collect()
        });
        let readable = readable_offsets(&self.controller, &partitions, step_deadline()).await;

        task::compute(is_long, || {
            for (key, id, position) in self.positions.drain(..) {
                match readable.get(&id) {
                    Some(log) => self.sums.add(key, position, log),
                    None => self.sums.is_partial = true,
                }
            }
        });
    }
}

fn step_deadline() -> Instant {
    clock::now() + STEP_TIMEOUT
}
