//! Runs a coordinator for each partition of an internal topic that this broker leads.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use norn_core::{group::TopicShapes, metadata::Image};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    task::{self, Shutdown, Tasks},
};
use norn_node::{controller::Controller, status::SharedStatus};
use norn_partition::partition::{
    CoordinatorIncarnation, Partition, PartitionService, PartitionTable, ReadySet,
};
use norn_protocol::{ErrorCode, types::PartitionId};
use tokio::sync::{mpsc, watch};
use tracing::error;

use super::{
    actor::{CoordinatorEnd, Setup, run},
    handle::{CoordinatorHandle, CoordinatorTable, Coordinators},
    machine::Machine,
};

/// The capacity of one coordinator's queue.
const QUEUE_LEN: usize = 1024;

/// The delay before a new coordinator replaces one that has ended.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// The delay before a new coordinator replaces one that could not read its partition.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// Owns the coordinators' tasks, which end when it is dropped.
pub struct CoordinatorManager<M: Machine> {
    partitions: watch::Receiver<Arc<PartitionTable>>,
    controller: Controller,
    shared_status: Arc<SharedStatus>,
    context: M::Context,
    table: watch::Sender<Arc<CoordinatorTable<M>>>,
    running: BTreeMap<i32, CoordinatorHandle<M>>,
    /// When the coordinator of a partition may be restarted.
    not_before: BTreeMap<i32, Instant>,
    tasks: Tasks<(i32, CoordinatorEnd)>,
    /// The number of coordinators started so far. Each gets this number as its incarnation.
    started: u64,
    /// The last image that was compared for changed topics.
    image: Arc<Image>,
    /// The topics of that image.
    shapes: watch::Sender<TopicShapes>,
    /// Signaled when a watched partition changes.
    moved: Arc<ReadySet>,
    watched: BTreeMap<PartitionId, Weak<Partition>>,
}

impl<M: Machine> CoordinatorManager<M> {
    /// `stopping` is signaled when the broker stops serving clients.
    pub fn new(
        service: &PartitionService,
        shared_status: &Arc<SharedStatus>,
        stopping: &Shutdown,
        context: M::Context,
    ) -> (Self, Coordinators<M>) {
        let PartitionService { controller, tables } = service;
        let (table, published) = watch::channel(Arc::default());
        let manager = CoordinatorManager {
            partitions: tables.clone(),
            controller: controller.clone(),
            shared_status: shared_status.clone(),
            context,
            table,
            running: BTreeMap::new(),
            not_before: BTreeMap::new(),
            tasks: Tasks::new(),
            started: 0,
            image: Arc::default(),
            shapes: watch::Sender::new(TopicShapes::default()),
            moved: Arc::default(),
            watched: BTreeMap::new(),
        };
        let controller = controller.clone();
        let shared_status = shared_status.clone();
        let stopping = stopping.clone();
        (manager, Coordinators { table: published, controller, shared_status, stopping })
    }

    pub async fn run(mut self, mut shutdown: Shutdown) {
        let mut images = self.controller.images();
        let pending_work =
            norn_env::pending::PendingWork::of(format_args!("the manager of {} coordinators", M::KIND));
        loop {
            let image = images.borrow_and_update().clone();
            self.report_changed_topics(image);
            self.start_missing();
            self.check_invariants();
            pending_work.show(|| [("coordinators to start again", self.not_before.len())]);
            let retry = self.not_before.values().min().copied();
            select! {
                _ = shutdown.signaled() => return,
                Some((name, ended)) = self.tasks.join_next(), if !self.tasks.is_empty() => match ended {
                    Ok((index, end)) => self.ended(index, &end),
                    Err(_) => error!(
                        code = "coordinator-aborted",
                        "{name} was aborted, its {}s have no coordinator until the broker restarts", M::KIND
                    ),
                },
                _ = clock::sleep_until(retry.unwrap_or_else(clock::now)), if retry.is_some() => {
                    let now = clock::now();
                    self.not_before.retain(|_, at| *at > now);
                }
                changed = task::idle(|| "a change of the open partitions".into(), self.partitions.changed()) => {
                    if changed.is_err() {
                        return;
                    }
                }
                changed = images.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                _ = self.moved.changed(), if self.lacks_coordinator() => {
                    self.moved.take();
                }
            }
        }
    }

    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        assert!(
            self.table.borrow().keys().eq(self.running.keys()),
            "the published table must list exactly the running coordinators"
        );
        let is_early = self.not_before.keys().any(|index| self.running.contains_key(index));
        assert!(!is_early, "a coordinator must not run during its partition's restart backoff");
    }

    /// Whether an open partition of the topic has no coordinator. A change of that partition may allow one.
    fn lacks_coordinator(&self) -> bool {
        let table = self.partitions.borrow();
        table.for_topic_named(M::TOPIC).any(|p| !self.running.contains_key(&p.index()))
    }

    fn start_missing(&mut self) {
        let table = self.partitions.borrow_and_update().clone();
        let mut changed = false;
        for partition in table.for_topic_named(M::TOPIC) {
            let index = partition.index();
            // A log that was offline is opened again under a new handle.
            let watched = self.watched.insert(partition.id(), Arc::downgrade(partition));
            if watched.is_none_or(|watched| watched.as_ptr() != Arc::as_ptr(partition)) {
                partition.watch(&self.moved, index as u32);
            }

            let view = partition.view();
            let ready = view.unavailable.is_none() && !self.not_before.contains_key(&index);
            if !ready || self.running.contains_key(&index) {
                continue;
            }

            let (tx, queue) = mpsc::channel(norn_env::limit!("a coordinator's queue", QUEUE_LEN, 1..4));
            let (loaded, is_loaded) = watch::channel(false);
            self.started += 1;
            let setup = Setup::<M> {
                partition: partition.clone(),
                epoch: view.epoch,
                incarnation: CoordinatorIncarnation(self.started),
                context: self.context.clone(),
                controller: self.controller.clone(),
                shared_status: self.shared_status.clone(),
                queue,
                loaded,
                shapes: self.shapes.subscribe(),
            };
            let running = run(setup);
            self.tasks
                .spawn(format!("{} coordinator {index}", M::KIND), async move { (index, running.await) });
            self.running.insert(index, CoordinatorHandle { queue: tx, is_loaded, epoch: view.epoch });
            changed = true;
        }
        if changed {
            self.publish();
        }
    }

    fn ended(&mut self, index: i32, end: &CoordinatorEnd) {
        self.running.remove(&index);
        let pause = match end {
            CoordinatorEnd::Unreadable(ErrorCode::KafkaStorageError) => UNREADABLE_PAUSE,
            _ if norn_env::buggify!("a coordinator is started again at once", 0.5) => Duration::ZERO,
            _ => RESTART_PAUSE,
        };
        self.not_before.insert(index, clock::now() + pause);
        self.publish();
    }

    fn publish(&self) {
        self.table.send_replace(Arc::new(self.running.clone()));
    }

    /// Notifies all coordinators if topics have changed since the last image.
    fn report_changed_topics(&mut self, image: Arc<Image>) {
        let mut shapes = self.shapes.borrow().clone();
        if shapes.follow(&self.image, &image) {
            self.shapes.send_replace(shapes);
        }
        self.image = image;
    }
}
