//! The cluster that a world mirrors. It has its own faults, operator and invariants.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use norn_clients::check::History;
use norn_clients::workload::Phase;
use norn_env::clock;
use norn_env::sim::provided::provide;
use norn_env::sim::{NetCtl, Stream, probes};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;

use super::relay::Relays;
use super::{Cluster, Shared};
use crate::faults::injector::FaultInjector;
use crate::faults::operator;
use crate::invariants::Invariants;
use crate::report::Finding;
use crate::run::errors::check_exit;
use crate::tape::Tape;
use crate::tape::mirror::{Dialect, at_source};
use crate::world::{self, BrokerHost, Clients, ConfigRejected, disruptions, host_numbers, on_host};

/// The number of the source's hosts, whose tasks and connections count among those of the world.
pub struct SourceHosts(pub usize);

pub(super) struct Source {
    pub cluster: Cluster,
    tape: Tape,
    invariants: Invariants,
    /// Held to keep them running.
    _managers: Mutex<Tasks<()>>,
}

impl Source {
    pub fn start(tape: Tape, dialect: Dialect) -> Result<Self, ConfigRejected> {
        let (cluster, invariants) = world::start_cluster(&tape, &Arc::default())?;
        provide(SourceHosts(cluster.hosts.len()));
        let keys: Vec<_> = cluster.hosts.iter().map(|host| host.key).collect();
        // Random events are counted for the whole world, so events at the source would relax the checks of the mirroring cluster.
        for key in &keys {
            probes::exempt_from_buggify(*key);
            NetCtl::current().mark_foreign(*key);
        }
        if dialect != Dialect::Norn {
            provide(Relays { hosts: keys, dialect, rng: Stream::traced(tape.seed, "mirror/relays") });
        }

        let mut managers = Tasks::new();
        managers.spawn("watcher of the source", disruptions::watch(&tape, cluster.clone()));
        for host in cluster.hosts.iter() {
            managers.spawn(format!("manager of {}", host.name()), host.clone().manage());
        }
        Ok(Self { cluster, tape, invariants, _managers: Mutex::new(managers) })
    }

    /// Applies the source's faults during those of the world, and returns when its operator is done.
    pub async fn inject(&self, shared: &Shared) {
        let Cluster { hosts, fault_log } = self.cluster.clone();
        let mut phase = shared.phase.clone();
        let _ = phase.wait_for(|phase| *phase >= Phase::Chaos).await;
        let end = clock::now() + Duration::from_millis(self.tape.world.phases.chaos_ms);
        let injector =
            FaultInjector::new(hosts, Clients { count: 0 }, end, fault_log).mirrored_by(&shared.mirror.hosts);
        let faults = async {
            injector.run(self.tape.faults.clone()).await;
            // The network is healed as a whole.
            let _ = phase.wait_for(|phase| *phase >= Phase::Heal).await;
            injector.heal();
        };
        let changes = operator::run(injector.clone(), self.tape.clone(), History::new());
        let ((), overdue) =
            futures::join!(faults, on_host("source-operator", host_numbers::SOURCE_OPERATOR, changes));
        self.cluster.fault_log.lock().findings.extend(overdue.into_iter().flatten());
        shared.is_source_healed.store(true, Ordering::Relaxed);
    }

    /// Kills all brokers of the source, and returns the findings about them.
    pub fn stop(self) -> Vec<Finding> {
        self.cluster.fault_log.lock().disruptions.declare_stop();
        for host in self.cluster.hosts.iter() {
            host.take_down();
        }
        let fault_log = self.cluster.fault_log.lock().clone();
        let exits = self.cluster.hosts.iter().flat_map(BrokerHost::exits);
        let exits = exits.filter_map(|exit| check_exit(&exit, &fault_log));
        let findings = self.invariants.findings().into_iter().chain(fault_log.findings.clone()).chain(exits);
        findings
            .map(|finding| Finding {
                detail: format!("at the source: {}", at_source(&finding.detail)),
                ..finding
            })
            .collect()
    }
}
