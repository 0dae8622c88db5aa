//! Runs each client of the workload on a simulated host of its own.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use madsim::runtime::Handle;
use norn_clients::check::{Event, History};
use norn_clients::workload::{ClientMisbehaviour, ClientPlan, Phase, Plan, Workload, names};
use norn_env::sim::node;
use norn_env::sync::Mutex;
use norn_env::{clock, task};

use super::security::{Secured, auth};
use super::{BrokerHost, gauges, host_numbers};
use crate::report::Finding;
use crate::run::waits;

/// The time limit for operations to end after the faults.
const HEAL_MAX: Duration = Duration::from_secs(75);
/// The interval between measurements of the gauges.
const GAUGE_EVERY: Duration = Duration::from_secs(2);
/// The time limit for all scenarios of a world.
const SCENARIOS_MAX: Duration = Duration::from_secs(1_800);

pub(super) fn client_ip(client: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 1 + (client / 200) as u8, 1 + (client % 200) as u8))
}

/// The clients that have finished.
type FinishedClients = Arc<Mutex<BTreeSet<usize>>>;

/// Starts the clients and waits until all have finished, which they do after the faults. After the time limit,
/// records each operation that has not ended.
pub async fn drive(workload: Workload, misbehaviour: ClientMisbehaviour, brokers: Arc<Vec<BrokerHost>>) {
    let Workload { plan, history, mut phase, .. } = workload.clone();
    let is_secured = Secured::current().is_complete();
    on_host("setup", host_numbers::SETUP, workload.clone().set_up()).await;
    if is_secured {
        auth::admit_clients(Some(plan.clone()), &brokers).await;
    }

    let finished = FinishedClients::default();
    for client in &plan.clients {
        start(client.clone(), misbehaviour, workload.clone(), finished.clone());
    }

    let mut former_files = gauges::FormerFiles::default();
    while *phase.borrow_and_update() < Phase::Heal {
        gauges::record(&plan, &brokers, &history, &mut former_files);
        // If the sender is dropped, the phase no longer changes.
        if let Ok(Err(_)) = clock::timeout_at(clock::now() + GAUGE_EVERY, phase.changed()).await {
            return;
        }
    }
    history.record(Event::Healed { at: history.now() });

    let bound = clock::now() + HEAL_MAX;
    while finished.lock().len() < plan.clients.len() {
        if clock::now() > bound {
            record_unfinished_clients(&plan, &finished, &history).await;
            return;
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
    gauges::record(&plan, &brokers, &history, &mut former_files);
}

/// Runs a client that is not in the plan, on a host without faults. `number` comes from [`host_numbers`].
pub async fn on_host<T: Send + 'static>(
    name: &'static str,
    number: u8,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let built = Handle::current().create_node().name(name).build();
    node::register(built.id(), name, host_numbers::address(number));
    built.spawn(task::supervised(name, work)).await.ok()
}

/// Starts a client on its own node. Each restart of the node starts a new process of the client.
fn start(me: ClientPlan, misbehaviour: ClientMisbehaviour, workload: Workload, finished: FinishedClients) {
    let client = me.number;
    let processes = AtomicU32::new(0);
    let process = move || {
        let work =
            workload.clone().run_client(misbehaviour, me.clone(), processes.fetch_add(1, Ordering::Relaxed));
        let finished = finished.clone();
        task::supervised("client", async move {
            finished.lock().remove(&client);
            work.await;
            finished.lock().insert(client);
        })
    };
    let name = names::node(client as u32);
    let built = Handle::current().create_node().name(&name).init(process).build();
    node::register(built.id(), &name, client_ip(client));
}

/// Runs the plan's scenarios, up to the first with a wrong outcome.
pub async fn run_scenarios(Workload { plan, bootstrap, .. }: Workload) -> Option<Finding> {
    let deadline = clock::now() + SCENARIOS_MAX;
    let all = async move {
        for scenario in &plan.scenarios {
            let wrong = clock::timeout_at(deadline, scenario.run(plan.seed, bootstrap.clone())).await;
            if let Some(detail) =
                wrong.unwrap_or_else(|_| Some(format!("the scenario {scenario:?} did not finish")))
            {
                return Some(Finding::new("conformance", detail));
            }
        }
        None
    };
    on_host("scenario", host_numbers::CONFORMANCE, all).await?
}

/// Records an operation for each client that has not finished.
async fn record_unfinished_clients(plan: &Plan, finished: &FinishedClients, history: &History) {
    let left = plan.clients.iter().filter(|client| !finished.lock().contains(&client.number));
    let open: Vec<_> = left
        .map(|client| {
            history.begin(client.number as u32, format!("finish a client's workload ({:?})", client.role))
        })
        .collect();
    history.record_overdue(waits::lines().await);
    drop(open);
}
