//! The task of one shard.
//!
//! - It owns its partitions, and the temporary tasks that run offloaded operations on some of them.
//! - The manager sends it new partitions, and gets their exits. All other messages go to a partition's mailbox or queue, which
//!   wakes its slot.
//! - It ends when the manager drops it.

use std::{
    sync::Arc,
    task::{Context, Wake},
};

use futures::FutureExt;
use norn_core::replica::Action;
use norn_env::{
    clock::{self, Duration, Instant},
    memory, select,
    task::{self, Tasks},
    wait_report::{self, MemberWait, Members},
};
use slab::Slab;
use tokio::sync::{mpsc, watch};

use super::{
    Exit,
    deadlines::Deadlines,
    gathering::{READY_PER_YIELD, gather, yield_to_others},
    offload,
    ready::{ReadyQueue, SlotWaker},
};
use crate::partition::{
    actor::{Actor, ActorSetup, Next},
    operations::kind::Operation,
};

/// The maximum number of visits per round, after which all other tasks and the sockets get their turn.
const VISITS_PER_ROUND: usize = 1024;

/// A round with large batches ends after this time.
const ROUND_TIME_MAX: Duration = Duration::from_millis(10);
/// The number of visits between two readings of the clock.
const VISITS_PER_READING: usize = 8;

struct Slot {
    /// The partition, or `None` while a temporary task runs an offloaded operation on it.
    actor: Option<Box<Actor>>,
    waker: Arc<SlotWaker>,
    /// The slot's entry in [`Deadlines`].
    deadline: Option<Instant>,
}

/// The result of an offloaded operation: the slot, and its partition unless that has stopped.
type Returned = (usize, Result<Box<Actor>, Exit>);

pub(in crate::partition) struct Shard {
    slots: Slab<Slot>,
    ready: Arc<ReadyQueue>,
    deadlines: Deadlines,
    offloaded: Tasks<Returned>,
    /// An empty buffer for the partition that is being visited, so that an idle one needs none.
    actions: Vec<Action>,
    starts: mpsc::Receiver<Box<ActorSetup>>,
    exits: mpsc::Sender<Exit>,
    retention: watch::Receiver<Duration>,
    visits_per_round: usize,
    ready_per_yield: usize,
}

impl Shard {
    pub fn new(
        starts: mpsc::Receiver<Box<ActorSetup>>,
        exits: mpsc::Sender<Exit>,
        retention: watch::Receiver<Duration>,
    ) -> Self {
        Shard {
            slots: Slab::new(),
            ready: Arc::default(),
            deadlines: Deadlines::default(),
            offloaded: Tasks::new(),
            actions: vec![],
            starts,
            exits,
            retention,
            visits_per_round: norn_env::limit!("visits in a round of a shard", VISITS_PER_ROUND, 8..17),
            ready_per_yield: norn_env::limit!("ready partitions for a yield", READY_PER_YIELD, 2..5),
        }
    }

    pub async fn run(mut self) {
        let mut members = wait_report::members();
        loop {
            task::idle(|| "work for its partitions".into(), self.wait(&mut members)).await;
            gather(&self.ready, self.ready_per_yield).await;
            let is_full = task::unbudgeted(|| self.round());
            if is_full {
                yield_to_others().await;
            }
        }
    }

    /// Waits until a partition may have something to do.
    async fn wait(&mut self, members: &mut Members) {
        select! {
            question = members.requested() => question.respond(self.waits()),
            Ok(()) = self.retention.changed() => {
                for (_, slot) in &self.slots {
                    slot.waker.wake_by_ref();
                }
            }
            Some(setup) = self.starts.recv() => self.add(*setup),
            Some((_, Ok(returned))) = self.offloaded.join_next(), if !self.offloaded.is_empty() => self.take_back(returned),
            () = self.ready.wait() => {}
            () = self.deadlines.wait() => {}
        }
    }

    /// Visits the partitions that have work. Their writes are combined into one disk job, their fsyncs into one group commit,
    /// and their messages into one write per peer. Returns whether the round reached a limit.
    fn round(&mut self) -> bool {
        while let Ok(setup) = self.starts.try_recv() {
            self.add(*setup);
        }
        while let Some(Some((_, Ok(returned)))) = self.offloaded.join_next().now_or_never() {
            self.take_back(returned);
        }
        let now = clock::now();
        while let Some(index) = self.deadlines.pop_due(now) {
            let slot = &mut self.slots[index];
            slot.deadline = None;
            slot.actor
                .as_mut()
                .expect("a partition with an offloaded operation has no deadline")
                .check_deadline(now);
            slot.waker.wake_by_ref();
        }

        for _ in 0..self.visits_per_round / VISITS_PER_READING {
            for _ in 0..VISITS_PER_READING {
                let Some(index) = self.ready.pop() else { return false };
                self.prefetch(index);
                self.visit(index, now);
            }
            if clock::now() - now >= ROUND_TIME_MAX {
                break;
            }
        }
        true
    }

    /// With many partitions, a visit would mostly wait for memory. So this loads the next partition, and what the one that is
    /// about to be visited points to.
    fn prefetch(&self, index: usize) {
        let actor = |index: usize| self.slots.get(index)?.actor.as_deref();
        if let Some(current) = actor(index) {
            current.prefetch();
        }
        if let Some(next) = self.ready.peek().and_then(actor) {
            memory::prefetch(next);
        }
    }

    fn visit(&mut self, index: usize, now: Instant) {
        // A waker can outlive its partition.
        let Some(slot) = self.slots.get_mut(index) else { return };
        let waker = slot.waker.rearm();
        let Some(mut actor) = slot.actor.take() else { return };
        let former = slot.deadline.take();

        actor.state.actions = std::mem::take(&mut self.actions);
        let next = actor.advance(&mut Context::from_waker(&waker), now);
        self.actions = std::mem::take(&mut actor.state.actions);
        assert!(self.actions.is_empty(), "a partition must execute all actions of its replica");

        match next {
            Next::Wait(deadline) => {
                slot.actor = Some(actor);
                slot.deadline = deadline;
                self.deadlines.replace(index, former, deadline);
            }
            Next::Offload(operation) => {
                self.deadlines.replace(index, former, None);
                self.offload(index, actor, operation);
            }
        }
    }

    fn add(&mut self, setup: ActorSetup) {
        let actor = Some(Box::new(Actor::new(setup)));
        let entry = self.slots.vacant_entry();
        let waker = SlotWaker::new(entry.key(), self.ready.clone());
        waker.wake_by_ref();
        entry.insert(Slot { actor, waker, deadline: None });
    }

    fn offload(&mut self, index: usize, actor: Box<Actor>, operation: Operation) {
        let id = actor.state.context.id.partition_id();
        self.offloaded.spawn(actor.name(), async move {
            let returned = offload::run(actor, operation).await;
            (index, returned.map_err(|exit| (id, exit)))
        });
    }

    fn take_back(&mut self, returned: Returned) {
        match returned {
            (index, Ok(actor)) => {
                let slot = &mut self.slots[index];
                slot.actor = Some(actor);
                slot.waker.wake_by_ref();
            }
            (index, Err(exit)) => {
                self.slots.remove(index);
                // The manager may have stopped waiting for its partitions.
                let _ = self.exits.try_send(exit);
            }
        }
    }

    /// Returns what each partition is waiting for. An offloaded partition appears in the report through its own task.
    fn waits(&self) -> Vec<MemberWait> {
        let waits = self.slots.iter().filter_map(|(_, slot)| Some(slot.actor.as_ref()?.wait()));
        waits.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn a_shard_yields_before_a_round_only_if_enough_partitions_are_ready() {
        norn_env::testing::run(|| async {
            let retention = watch::Sender::new(Duration::MAX);
            let (_starts, started) = mpsc::channel(1);
            let mut shard = Shard::new(started, mpsc::channel(1).0, retention.subscribe());
            shard.ready_per_yield = 2;
            let ready = shard.ready.clone();
            // A round also takes a slot without a partition from the queue.
            let wake = |slot| SlotWaker::new(slot, ready.clone()).wake();
            let mut running = pin!(shard.run());
            let mut ready_after_poll = || {
                assert_eq!(running.as_mut().now_or_never(), None);
                ready.count()
            };

            wake(0);
            assert_eq!(ready_after_poll(), 0, "a short round begins at once");

            wake(0);
            wake(1);
            assert_eq!(ready_after_poll(), 2, "a long round waits for the other tasks");
            assert_eq!(ready_after_poll(), 0, "the round follows the yield");
        });
    }
}
