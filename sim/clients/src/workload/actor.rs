//! The state that all kinds of clients share: their view of the cluster, their part of the plan, and the world's
//! phase.

use std::sync::Arc;
use std::time::Duration;

use norn_env::{clock, select};
use tokio::sync::watch;

use super::{ClientMisbehaviour, ClientPlan, Phase, Plan, TopicPlan};
use crate::check::{Event, GroupEvent, History, OpGuard, Span, TopicPartition, TxnEvent};
use crate::client::Cluster;

/// The number of streams per process of a client, so that the next process uses new ones.
const STREAMS_PER_PROCESS: u32 = 100_000;

/// One process of a client.
pub struct Actor {
    pub cluster: Cluster,
    pub plan: Arc<Plan>,
    pub me: ClientPlan,
    pub misbehaviour: ClientMisbehaviour,
    /// The number of this process, counted from 0 over the client's restarts.
    pub process: u32,
    pub phase: watch::Receiver<Phase>,
    streams: u32,
    passes: u32,
}

impl Actor {
    pub fn new(
        cluster: Cluster,
        plan: Arc<Plan>,
        me: ClientPlan,
        process: u32,
        phase: watch::Receiver<Phase>,
    ) -> Self {
        let first = process * STREAMS_PER_PROCESS;
        Self {
            cluster,
            plan,
            me,
            misbehaviour: ClientMisbehaviour::default(),
            process,
            phase,
            streams: first,
            passes: first,
        }
    }

    /// Whether to start new work, that is, whether faults are still possible.
    pub fn works(&self) -> bool {
        *self.phase.borrow() < Phase::Heal
    }

    /// Whether to start new work now: [`Self::works`] holds, and the client is not in a planned idle period.
    pub fn is_active(&self) -> bool {
        self.works() && self.idle_for().is_none()
    }

    /// Waits out any planned idle period, and returns whether the client still [`works`](Self::works). No request may be in
    /// flight, since its response would seem late.
    pub async fn goes_on(&mut self) -> bool {
        while let Some(pause) = self.idle_for() {
            if !self.works() {
                break;
            }
            self.rest(pause).await;
        }
        self.works()
    }

    fn idle_for(&self) -> Option<Duration> {
        let mut spans =
            self.me.idle_ms.iter().map(|ms| Duration::from_millis(ms.start)..Duration::from_millis(ms.end));
        let now = self.history().now();
        spans.find(|span| span.contains(&now)).map(|span| span.end - now)
    }

    /// Pauses between two actions, for a random time within the plan's limit.
    pub async fn think(&mut self) {
        let pause = Duration::from_micros(self.cluster.rng().range(0..self.me.think_ms * 1_000 + 1));
        self.rest(pause).await;
    }

    /// Sleeps for `pause`, but no longer than until the faults end.
    pub async fn rest(&mut self, pause: Duration) {
        let mut phase = self.phase.clone();
        let end = async move {
            if phase.wait_for(|phase| *phase >= Phase::Heal).await.is_err() {
                // The simulation has ended early. Waiting forever prevents a busy loop.
                std::future::pending::<()>().await;
            }
        };
        select! {
            () = end => {}
            () = clock::sleep(pause) => {}
        }
    }

    /// Returns a stream that no other process or partition uses.
    pub fn new_stream(&mut self) -> u32 {
        self.streams += 1;
        self.streams
    }

    /// Returns a new number for a pass over a partition.
    pub fn new_pass(&mut self) -> u32 {
        self.passes += 1;
        self.passes
    }

    pub fn history(&self) -> &History {
        self.cluster.history()
    }

    pub fn record(&self, event: Event) {
        self.history().record(event);
    }

    pub fn record_txn(&self, event: TxnEvent) {
        self.record(Event::Txn(event));
    }

    /// Starts an operation that must end after the faults.
    pub fn begin(&self, what: impl Into<String>) -> OpGuard {
        self.history().begin(self.cluster.client(), what)
    }

    /// Records a new membership in a group that may use the consumer protocol, and returns its number.
    pub fn begin_membership(&self, group: &Arc<str>) -> u64 {
        let membership = self.history().next_id();
        let client = self.cluster.client();
        self.record(Event::Group(GroupEvent::Began { membership, client, group: group.clone() }));
        membership
    }

    /// Records a partition's high watermark, and possibly its log start offset.
    pub fn saw_bounds(&self, tp: &TopicPartition, start: Option<i64>, hw: i64, span: Span) {
        let client = self.cluster.client();
        self.record(Event::Bounds { client, tp: tp.clone(), start, hw, span });
    }

    /// Records a response that no correct broker sends.
    pub fn unexpected(&self, detail: String) {
        let client = self.cluster.client();
        let at = self.history().now();
        self.record(Event::Malformed { client, detail, at });
    }

    /// Whether the history so far has an event that `accepts` accepts, such as an operator's change.
    pub fn has_met(&self, accepts: impl Fn(&Event) -> bool) -> bool {
        self.history().with(|events| events.iter().any(accepts))
    }

    /// The topics of the plan with these indexes.
    pub fn topics(&self, indices: &[usize]) -> Vec<TopicPlan> {
        indices.iter().filter_map(|index| self.plan.topics.get(*index)).cloned().collect()
    }

    /// All partitions of these topics.
    pub fn partitions(&self, indices: &[usize]) -> Vec<TopicPartition> {
        let of_topic = |topic: TopicPlan| TopicPartition::all(&topic.name, topic.partitions);
        self.topics(indices).into_iter().flat_map(of_topic).collect()
    }

    /// Whether this client can read the topic to its end. An old client cannot in a compacted topic, since the old message
    /// formats cannot represent removed records at the end of the log.
    pub fn can_reach_end(&self, topic: &str) -> bool {
        self.cluster.release().is_none() || !self.plan.is_compacted(topic)
    }

    /// The lowest version of Fetch that supports the codecs of this world. Old clients get uncompressed messages.
    pub fn fetch_floor(&self) -> i16 {
        if self.plan.zstd && self.cluster.release().is_none() { 10 } else { 0 }
    }
}
