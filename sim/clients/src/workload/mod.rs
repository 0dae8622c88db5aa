//! The clients of a world, as data (the [`Plan`]) and as code. Each client is a process on its own host, which can
//! crash and restart. Its observations are recorded in the history, for the checkers.

pub mod access;
pub mod access_plan;
mod actor;
mod admin;
mod commits;
mod committer;
mod consumer;
mod contender;
mod errors;
pub mod group_plan;
mod heartbeats;
mod idempotent;
mod inspection;
mod keyed;
mod limits;
pub mod liveness;
mod member;
mod membership;
pub mod mirrored;
mod misbehaving_members;
mod misbehaviour;
pub mod names;
mod own_group;
mod phase;
mod plain;
mod plan;
mod plan_subset;
mod position;
pub mod racks;
mod read_back;
mod reading;
pub mod requests;
pub mod scenarios;
mod setup;
mod shape;
mod share;
pub mod share_plan;
mod short_lived;
pub mod slow_network;
mod slow_reader;
mod subscriber;
mod subscription;
pub mod tools;
mod txn;
pub mod txn_plan;

use std::net::SocketAddr;
use std::sync::Arc;

use actor::Actor;
pub use keyed::COMPACTED_TOPIC;
pub use misbehaviour::ClientMisbehaviour;
use names::{FINAL_READER, SETUP};
use norn_env::seeded::Stream;
use norn_env::task;
pub use phase::Phase;
pub use plan::{ClientPlan, IDLE_TOPIC, Plan, Role, TopicPlan, TrimPlan};
pub use setup::create_topics;
pub use shape::WorldShape;
use tokio::sync::watch;

use crate::check::{Event, History, OFFSETS_TOPIC, TopicFacts, Trim};
use crate::client::{ClientOptions, Cluster, VersionChoice};

/// What all clients of a run share. The caller runs each part on a simulated host, or as a task of a real process.
#[derive(Clone)]
pub struct Workload {
    pub plan: Arc<Plan>,
    /// The addresses of all broker hosts, in order. Some hosts may not run a broker, or not yet.
    pub bootstrap: Vec<SocketAddr>,
    pub history: History,
    pub phase: watch::Receiver<Phase>,
}

impl Workload {
    /// Creates the topics. Returns when all exist.
    pub async fn set_up(self) {
        announce(&self.plan, &self.history);
        let style = ClientOptions { versions: VersionChoice::Any, request_timeout_ms: 10_000 };
        create_topics(&mut self.cluster(SETUP, &style, "setup"), &self.plan).await;
    }

    /// Runs the client's process with this number, from 0. Returns when it has finished its work after [`Phase::Heal`].
    pub async fn run_client(self, misbehaviour: ClientMisbehaviour, me: ClientPlan, process: u32) {
        let stream = format!("client/{}/{process}", me.number);
        let mut cluster = self.cluster(me.number as u32, &me.style, &stream);
        let misbehaviour = misbehaviour.for_role(&me.role);
        if let Some(habits) = misbehaviour.habits(&self.plan, &me.role) {
            cluster.take_habits(habits, Stream::traced(self.plan.seed, &format!("{stream}/manners")));
        }

        let _fickle = (misbehaviour.has_fickle_members && misbehaving_members::run_beside(&self.plan, &me))
            .then(|| {
                let rng = Stream::traced(self.plan.seed, &format!("{stream}/fickle"));
                task::spawn("fickle members", misbehaving_members::run(self.clone(), rng, misbehaviour.until))
            });

        let mut actor = Actor::new(cluster, self.plan, me, process, self.phase);
        actor.misbehaviour = misbehaviour;
        work(&mut actor).await;
    }

    /// Reads all topics and groups with a new client.
    pub async fn read_back(self) {
        let style = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: 10_000 };
        let cluster = self.cluster(FINAL_READER, &style, "reader");
        let role = Role::Admin { topics: vec![] };
        let me = ClientPlan { number: FINAL_READER as usize, style, think_ms: 0, idle_ms: vec![], role };
        let mut actor = Actor::new(cluster, self.plan, me, 0, self.phase);
        let _op = actor.begin("read everything back");
        share::drain::run(&mut actor).await;
        read_back::run(&mut actor).await;
        txn::read_back::run(&mut actor).await;
    }

    fn cluster(&self, client: u32, style: &ClientOptions, stream: &str) -> Cluster {
        let rng = Stream::traced(self.plan.seed, stream);
        Cluster::new(client, &names::node(client), self.bootstrap.clone(), style, self.history.clone(), rng)
    }
}

/// Records each topic's guarantees and settings, and which clients use old message formats.
fn announce(plan: &Plan, history: &History) {
    for topic in plan.topics.iter().chain(&plan.txn_topics()) {
        let facts = topic.facts(plan.default_append_time);
        history.record(Event::Topic { topic: topic.name.as_str().into(), facts });
        // DescribeConfigs does not return Norn's internal settings.
        for (name, value) in topic.configs.iter().filter(|(name, _)| !name.starts_with("internal.")) {
            let change = history.set_setting(&topic.name, name, Some(value.clone()));
            history.record(Event::SettingDone { change, acked: true, at: history.now() });
        }
    }
    for client in &plan.clients {
        if let VersionChoice::Old(release) = client.style.versions {
            let has_timestamps = release.has_timestamps();
            history.record(Event::OldClient { client: client.number as u32, has_timestamps });
        }
    }
    let facts = TopicFacts { sync: plan.offsets_sync, trim: Trim::Never, append_time: false };
    history.record(Event::Topic { topic: OFFSETS_TOPIC.into(), facts });
}

async fn work(actor: &mut Actor) {
    let keeps_rules = match actor.me.role {
        Role::Idempotent { .. } | Role::Consumer { .. } | Role::Member { .. } | Role::Committer { .. } => {
            true
        }
        // This producer sends the batches of all partitions to the leader of one partition.
        Role::Plain { .. } => actor.plan.replication_factor == 1,
        _ => false,
    };
    if keeps_rules {
        actor.cluster.expect_success();
    }
    match actor.me.role.clone() {
        Role::Idempotent { .. } => idempotent::run(actor).await,
        Role::Plain { .. } => plain::run(actor).await,
        Role::Consumer { .. } => consumer::run(actor).await,
        Role::Member { .. } => member::run(actor).await,
        Role::Committer { .. } => committer::run(actor).await,
        Role::Admin { .. } => admin::run(actor).await,
        Role::Transactional(role) => txn::run(actor, role).await,
        Role::Share(plan) => share::member::run(actor, plan).await,
        Role::Access { acts_as } => access::run(actor, acts_as).await,
        Role::Grouped(role) => subscriber::run(actor, role).await,
        Role::Contender => contender::run(actor).await,
        Role::SlowReader { .. } => slow_reader::run(actor).await,
    }
}
