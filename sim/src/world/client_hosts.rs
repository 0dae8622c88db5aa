//! Runs each client of the workload on a simulated host of its own.

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::runtime::Handle;
use norn_clients::check::{Event, History};
use norn_clients::workload::{names, ClientPlan, Phase, Plan, Workload};
use norn_env::sim::{node, DiskCtl, NetCtl};
use norn_env::{clock, task, wait_report};

use crate::run::waits;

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
pub async fn drive(workload: Workload) {
    let Workload { plan, bootstrap, history, mut phase } = workload.clone();
    on_host("setup", 1, workload.clone().set_up()).await;
    let finished = FinishedClients::default();
    for client in &plan.clients {
        start(client.clone(), workload.clone(), finished.clone());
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
        clock::sleep(Duration::from_millis(100)).await;
    }
    gauges(&plan, bootstrap.len(), &history);
}

/// Runs a client outside the plan on a host that no fault strikes. `number` distinguishes the addresses of such hosts.
pub async fn on_host<T: Send + 'static>(
    name: &'static str,
    number: u8,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let built = Handle::current().create_node().name(name).build();
    node::register(built.id(), name, IpAddr::V4(Ipv4Addr::new(10, 0, 99, number)));
    built.spawn(task::supervised(name, work)).await.ok()
}

/// Starts a client on its own node. Each restart of the node starts a new process of the client.
fn start(me: ClientPlan, workload: Workload, finished: FinishedClients) {
    let client = me.number;
    let processes = AtomicU32::new(0);
    let process = move || {
        let work = workload.clone().run_client(me.clone(), processes.fetch_add(1, Ordering::Relaxed));
        let finished = finished.clone();
        task::supervised("client", async move {
            finished.set(client, false);
            work.await;
            finished.set(client, true);
        })
    };
    let name = names::node(client as u32);
    let built = Handle::current().create_node().name(&name).init(process).build();
    node::register(built.id(), &name, client_ip(client));
}

/// Records the gauges.
fn gauges(plan: &Plan, brokers: usize, history: &History) {
    let at = history.now();
    let connections = NetCtl::current().connections() as u64;
    let limit = CONNECTIONS_PER_CLIENT * (plan.clients.len() + brokers) as u64 * brokers as u64;
    history.record(Event::Gauge { name: "connections".to_owned(), value: connections, limit, at });
    let tasks = wait_report::task_count() as u64;
    let limit = TASKS_MAX * brokers as u64;
    history.record(Event::Gauge { name: "tasks".to_owned(), value: tasks, limit, at });
    for broker in (1..=brokers).filter_map(|number| Handle::current().get_node(format!("broker-{number}"))) {
        let (disks, key) = (DiskCtl::current(), node::key(broker.id()));
        let limit = HANDLES_PER_FILE * disks.files(key).len() as u64 + HANDLES_UNDER_WAY;
        history.record(Event::Gauge {
            name: "open files".to_owned(),
            value: disks.open_files(key),
            limit,
            at,
        });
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
    history.record_overdue(waits::lines().await);
    drop(open);
}
