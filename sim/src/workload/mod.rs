//! The clients of a world, as data (the [`Plan`]) and as code. Each client is a process on its own host, which can
//! crash and restart. Its observations are recorded in the history, for the checkers.

mod actor;
mod admin;
mod commits;
mod committer;
mod consumer;
mod errors;
pub mod failover;
mod idempotent;
mod member;
mod membership;
mod plain;
mod plan;
mod plan_subset;
mod read_back;
mod reading;
mod setup;
mod short_lived;
mod slow_reader;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::runtime::Handle;
use norn_env::sim::{node, DiskCtl, NetCtl, Stream};
use norn_env::{clock, task, wait_report};
use tokio::sync::watch;

use crate::check::{Event, History, TopicFacts, Trim};
use crate::client::{ClientOptions, Cluster, VersionChoice};
use crate::world::Phase;

use actor::Actor;
pub use plan::{ClientPlan, Plan, Role, TopicPlan, TrimPlan};
#[cfg(test)]
pub(crate) use setup::create_topics;

/// The time limit for operations to end after the faults.
const HEAL_MAX: Duration = Duration::from_secs(75);
/// The interval between measurements of the gauges.
const GAUGE_EVERY: Duration = Duration::from_secs(2);
/// The limit on connections per client, including those whose end the broker has not noticed yet.
const CONNECTIONS_PER_CLIENT: u64 = 40;
/// The limit on tasks of a broker.
const TASKS_MAX: u64 = 3_000;
/// The limit on open handles: per existing file, and in addition for files that are being replaced or deleted.
const HANDLES_PER_FILE: u64 = 2;
const HANDLES_UNDER_WAY: u64 = 200;
/// The client number of the final read, as the checkers expect it.
const READER: u32 = u32::MAX;
/// The client that creates the topics.
const SETUP: u32 = u32::MAX - 1;
/// The topic that contains the groups.
const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The name of a client's node.
pub fn client_name(client: usize) -> String {
    format!("client-{client}")
}

fn client_ip(client: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 1 + (client / 200) as u8, 1 + (client % 200) as u8))
}

/// The clients that have finished.
#[derive(Clone, Default)]
struct FinishedClients(Arc<Mutex<BTreeSet<usize>>>);

impl FinishedClients {
    fn set(&self, client: usize, done: bool) {
        let mut finished = self.0.lock().expect("no holder panics");
        if done {
            finished.insert(client);
        } else {
            finished.remove(&client);
        }
    }

    fn done(&self) -> usize {
        self.0.lock().expect("no holder panics").len()
    }

    fn is_done(&self, client: usize) -> bool {
        self.0.lock().expect("no holder panics").contains(&client)
    }
}

/// Starts the clients and waits until all have finished, which they do after the faults. After the time limit,
/// records each operation that has not ended.
pub async fn drive(
    plan: Plan,
    bootstrap: Vec<SocketAddr>,
    history: History,
    mut phase: watch::Receiver<Phase>,
) {
    let plan = Arc::new(plan);
    announce(&plan, &history);
    on_node("setup", IpAddr::V4(Ipv4Addr::new(10, 0, 99, 1)), {
        let (plan, bootstrap, history) = (plan.clone(), bootstrap.clone(), history.clone());
        async move {
            let style = ClientOptions { versions: VersionChoice::Any, request_timeout_ms: 10_000 };
            let rng = Stream::traced(plan.seed, "setup");
            let mut cluster = Cluster::new(SETUP, "setup", bootstrap, &style, history, rng);
            setup::create_topics(&mut cluster, &plan).await;
        }
    })
    .await;
    let finished = FinishedClients::default();
    for client in &plan.clients {
        start(client.clone(), &plan, &bootstrap, &history, &phase, &finished);
    }
    while *phase.borrow_and_update() < Phase::Heal {
        gauges(&plan, bootstrap.len(), &history);
        // If the sender is dropped, the phase no longer changes.
        if let Ok(Err(_)) = clock::timeout_at(clock::now() + GAUGE_EVERY, phase.changed()).await {
            return;
        }
    }
    history.record(Event::Healed { at: history.now() });
    let bound = clock::now() + HEAL_MAX;
    while finished.done() < plan.clients.len() {
        if clock::now() > bound {
            record_unfinished_clients(&plan, &finished, &history).await;
            return;
        }
        gauges(&plan, bootstrap.len(), &history);
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// Reads all topics and groups with a new client.
pub async fn read_back(plan: Plan, history: History, bootstrap: Vec<SocketAddr>) {
    let (sender, phase) = watch::channel(Phase::ReadBack);
    on_node("reader", IpAddr::V4(Ipv4Addr::new(10, 0, 99, 2)), async move {
        let style = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: 10_000 };
        let role = Role::Admin { topics: vec![] };
        let rng = Stream::traced(plan.seed, "reader");
        let cluster = Cluster::new(READER, "reader", bootstrap, &style, history, rng);
        let me = ClientPlan { number: READER as usize, style, think_ms: 0, role };
        let mut actor = Actor::new(cluster, Arc::new(plan), me, 0, phase);
        let _op = actor.begin("read everything back");
        read_back::run(&mut actor).await;
        drop(sender);
    })
    .await;
}

/// Records what each topic promises about its records.
fn announce(plan: &Plan, history: &History) {
    for topic in &plan.topics {
        history.record(Event::Topic {
            topic: topic.name.as_str().into(),
            facts: topic.facts(plan.default_append_time),
        });
        // DescribeConfigs does not return Norn's internal settings.
        for (name, value) in topic.configs.iter().filter(|(name, _)| !name.starts_with("internal.")) {
            let change = history.set_setting(&topic.name, name, Some(value.clone()));
            history.record(Event::SettingDone { change, acked: true, at: history.now() });
        }
    }
    let facts = TopicFacts { sync: plan.offsets_sync, trim: Trim::Never, append_time: false };
    history.record(Event::Topic { topic: OFFSETS_TOPIC.into(), facts });
}

/// Runs a task on its own node.
async fn on_node(name: &str, ip: IpAddr, work: impl std::future::Future<Output = ()> + Send + 'static) {
    let built = Handle::current().create_node().name(name).build();
    node::register(built.id(), name, ip);
    // The node exists as long as the world, and no fault kills it.
    let _ = built.spawn(task::supervised(name.to_owned(), work)).await;
}

/// Starts a client on its own node. Each restart of the node starts a new process of the client.
fn start(
    me: ClientPlan,
    plan: &Arc<Plan>,
    bootstrap: &[SocketAddr],
    history: &History,
    phase: &watch::Receiver<Phase>,
    finished: &FinishedClients,
) {
    let client = me.number;
    let processes = Arc::new(Mutex::new(0_u32));
    let (plan, bootstrap, history) = (plan.clone(), bootstrap.to_vec(), history.clone());
    let (phase, finished) = (phase.clone(), finished.clone());
    let process = move || {
        let number = {
            let mut processes = processes.lock().expect("no holder panics");
            *processes += 1;
            *processes - 1
        };
        let (plan, bootstrap, history) = (plan.clone(), bootstrap.clone(), history.clone());
        let (phase, finished, me) = (phase.clone(), finished.clone(), me.clone());
        task::supervised("client", async move {
            finished.set(client, false);
            let rng = Stream::traced(plan.seed, &format!("client/{client}/{number}"));
            let name = client_name(client);
            let cluster = Cluster::new(client as u32, &name, bootstrap, &me.style, history, rng);
            let mut actor = Actor::new(cluster, plan, me, number, phase);
            work(&mut actor).await;
            finished.set(client, true);
        })
    };
    let name = client_name(client);
    let built = Handle::current().create_node().name(&name).init(process).build();
    node::register(built.id(), &name, client_ip(client));
}

async fn work(actor: &mut Actor) {
    match actor.me.role {
        Role::Idempotent { .. } => idempotent::run(actor).await,
        Role::Plain { .. } => plain::run(actor).await,
        Role::Consumer { .. } => consumer::run(actor).await,
        Role::Member { .. } => member::run(actor).await,
        Role::Committer { .. } => committer::run(actor).await,
        Role::Admin { .. } => admin::run(actor).await,
        Role::SlowReader { .. } => slow_reader::run(actor).await,
    }
}

/// Records the gauges.
fn gauges(plan: &Plan, brokers: usize, history: &History) {
    let at = history.now();
    let connections = NetCtl::current().connections() as u64;
    let limit = CONNECTIONS_PER_CLIENT * (plan.clients.len() + brokers) as u64 * brokers as u64;
    history.record(Event::Gauge { name: "connections", value: connections, limit, at });
    let tasks = wait_report::task_count() as u64;
    let limit = TASKS_MAX * brokers as u64;
    history.record(Event::Gauge { name: "tasks", value: tasks, limit, at });
    for broker in (1..=brokers).filter_map(|number| Handle::current().get_node(format!("broker-{number}"))) {
        let (disks, key) = (DiskCtl::current(), node::key(broker.id()));
        let limit = HANDLES_PER_FILE * disks.files(key).len() as u64 + HANDLES_UNDER_WAY;
        history.record(Event::Gauge { name: "open files", value: disks.open_files(key), limit, at });
    }
}

/// Records an operation for each client that has not finished.
async fn record_unfinished_clients(plan: &Plan, finished: &FinishedClients, history: &History) {
    let left = plan.clients.iter().filter(|client| !finished.is_done(client.number));
    let open: Vec<_> = left
        .map(|client| {
            history.begin(client.number as u32, format!("end the work of a client ({:?})", client.role))
        })
        .collect();
    overdue(history).await;
    drop(open);
}

/// Records all operations that have not ended, with the wait-for report.
async fn overdue(history: &History) {
    let at = history.now();
    let mut waits = crate::run::waits::lines().await;
    let open = history.with(|events| {
        let mut open = BTreeSet::new();
        for event in events {
            match event {
                Event::OpBegan { op, .. } => drop(open.insert(*op)),
                Event::OpEnded { op } => drop(open.remove(op)),
                _ => {}
            }
        }
        open
    });
    for op in open {
        // Only the first event contains the report, since it is the same for all.
        history.record(Event::OpOverdue { op, at, waits: std::mem::take(&mut waits) });
    }
}
