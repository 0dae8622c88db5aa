//! Operator actions that accept a loss of records. The invariants compute the expected loss when a leader starts without those
//! records.

use std::time::Duration;

use futures::future::join_all;
use madsim::runtime::Handle;
use norn_broker::{RecoveryError, Survivor};
use norn_core::metadata::Topic;
use norn_core::recovery::Report;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::clock;
use norn_env::sim::{DiskCtl, probes};
use norn_protocol::types::PartitionIndex;

use super::{Operator, pause};
use crate::faults::FaultKind::{self, BadStart, MetadataCorruption, Remount};
use crate::faults::injector::FaultInjector;
use crate::faults::{Fault, Unclean};
use crate::world::{BrokerHost, Presence, members};

/// Tells the invariants that the quorum is bootstrapped again, with this node as its only voter.
pub struct Rebootstrapped(pub u64);

impl Operator {
    pub(super) async fn unclean_election(&mut self, change: &Fault) {
        let Fault::UncleanElection { ref topic, partition, lag_ms, down_ms } = *change else { return };
        let image = self.newest.image();
        let injector = self.injector.clone();
        let partition =
            image.topic_by_name(topic).and_then(|topic| topic.partition(PartitionIndex(partition)));
        let Some(partition) = partition else { return };
        let Some(leader) = partition.leader else { return };
        self.begin(change);
        self.log(|log| log.unclean = log.unclean.max(Unclean::OnRequest));

        // The followers restart just after their leader has stopped.
        let kill = |node: i32, down_ms| injector.inject(Fault::Kill { broker: node as usize - 1, down_ms });
        let lag = join_all(
            partition
                .replicas
                .iter()
                .filter(|replica| **replica != leader)
                .map(|replica| kill(replica.0, lag_ms + 1)),
        );
        let lose = async {
            injector.wait_ms(lag_ms).await;
            let elect = async {
                loop {
                    pause().await;
                    self.elect_uncleanly().await;
                }
            };
            futures::join!(kill(leader.0, down_ms), clock::timeout_at(injector.after_ms(down_ms), elect))
        };
        let _ = futures::join!(lag, lose);
    }

    /// Asks for an unclean election in each partition without a leader. Returns whether there was any.
    async fn elect_uncleanly(&mut self) -> bool {
        let offline = |topic: &Topic| {
            topic
                .partitions()
                .filter(|(_, partition)| partition.leader.is_none())
                .map(|(index, _)| index.0)
                .collect::<Vec<_>>()
        };
        let mut topics: Vec<_> =
            self.newest.image().topics().map(|topic| (topic.name.to_string(), offline(topic))).collect();

        // With the default, a transaction that its coordinator loses would stay open beyond the end of the run.
        let may_lose_transactions = self.injector.brokers[0].setting("transaction.max.timeout.ms").is_some();
        topics.retain(|(topic, offline)| {
            !offline.is_empty() && (may_lose_transactions || topic != TRANSACTION_STATE_TOPIC)
        });
        for (topic, partitions) in &topics {
            self.tools().elect_uncleanly(topic, partitions).await;
        }
        !topics.is_empty()
    }

    /// Follows `docs/operating/disaster-recovery.md`. Each step is repeated until no fault interrupts it.
    pub(super) async fn lost_majority(&mut self, change: &Fault) {
        let Fault::LostMajority { broker, is_wiped } = *change else { return };
        let injector = self.injector.clone();
        let is_hasty = self.is_hasty;
        let is_ready = || {
            let is_due = injector.is_quiet() || (is_hasty && has_intact_files(&injector));
            is_due && injector.log(|log| log.corrupted.is_empty())
        };
        if !injector.comes_true(injector.end, is_ready).await || self.newest.voters().len() < 3 {
            return;
        }

        let hosts = members(&injector.brokers);
        let voters = self.newest.voters();
        self.begin(change);
        self.log(|log| {
            log.needs_all_voters = true;
            log.unclean = log.unclean.max(Unclean::OnRequest);
        });
        for host in &hosts {
            host.set_presence(Presence::Lost);
        }

        // The metadata checks tolerate no loss, so the survivor must be the node with the newest metadata.
        let mut ranked = vec![];
        for host in &hosts {
            let last =
                recover(host, None).await.metadata.map(|metadata| (metadata.last_term, metadata.last_index));
            ranked.push((last, host.index == broker, host));
        }

        let Some((.., survivor)) = ranked.into_iter().max_by_key(|(last, is_drawn, _)| (*last, *is_drawn))
        else {
            return;
        };
        recover(survivor, Some(vec![])).await;
        let report = recover(survivor, None).await;
        self.newest.forget_members();
        probes::observe(&Rebootstrapped(survivor.node().0 as u64));
        for lost in hosts.iter().filter(|host| host.key != survivor.key) {
            if is_wiped {
                replace(lost, survivor)
            } else {
                let _ = recover(lost, Some(vec![report.clone()])).await;
            }
        }
        for host in &hosts {
            host.set_presence(Presence::Member);
        }
        while !hosts.iter().all(|host| host.monitor().is_some()) || (is_wiped && self.elect_uncleanly().await)
        {
            pause().await;
        }
        for host in hosts.iter().filter(|host| voters.contains(&host.node())) {
            self.set_vote(&Fault::Promote { broker: host.index }, host, true).await;
        }
        self.repeat_trims().await;
    }
}

/// Whether each node has completed a startup, and has recovered from all faults of its files. Even a hasty operator waits for
/// that, because the manual requires the repair of unreadable logs before a recovery.
fn has_intact_files(injector: &FaultInjector) -> bool {
    let kinds = [FaultKind::CORRUPTIONS, &[BadStart, MetadataCorruption, Remount]].concat();
    let has_started = |host: &BrokerHost| host.served_since(Duration::ZERO) < Duration::MAX;
    members(&injector.brokers).iter().all(has_started)
        && injector.log(|log| log.unrecovered(&kinds).next().is_none())
}

/// Runs `norn metadata recover` on a stopped node, with the reports of the other survivors. Without `others`, only creates this
/// node's report.
async fn recover(host: &BrokerHost, others: Option<Vec<Report>>) -> Report {
    loop {
        let config = host.config();
        let others = others.clone();
        let command = async move {
            let mut survivor = Survivor::open(&config).await?;
            let done = async {
                if let Some(others) = others {
                    let plan = survivor.plan(others, false).await?;
                    survivor.carry_out(&plan).await?;
                }
                Ok::<_, RecoveryError>(survivor.report().clone())
            };
            let report = done.await;
            survivor.close().await;
            report
        };

        // Restart the simulated node without a broker process, so that the tool can run on it.
        Handle::current().kill(host.id);
        Handle::current().restart(host.id);
        let node = Handle::current().get_node(host.id).expect("a host has a node");
        match node.spawn(norn_env::task::supervised("norn metadata recover", command)).await {
            Ok(Ok(report)) if report.problems.is_empty() => return report,
            Ok(ended) => {
                tracing::info!(target: "norn_sim::fault", "retrying the metadata recovery of {}: {:?}", host.name(), ended.map(|report| report.problems))
            }
            Err(_) => {}
        }
        clock::sleep(Duration::from_millis(500)).await;
    }
}

/// Gives a lost node empty disks. Its settings must name the survivor, since initial voters that are all empty bootstrap a new cluster.
fn replace(lost: &BrokerHost, survivor: &BrokerHost) {
    const VOTERS: &str = "controller.quorum.voters";
    for dir in &lost.data_dirs() {
        DiskCtl::current().replace(lost.key, dir);
    }
    let voter = format!("{}@{}:5001", survivor.node(), survivor.name());
    if let Some(voters) = lost.setting(VOTERS).filter(|voters| !voters.is_empty() && !voters.contains(&voter))
    {
        lost.change_settings(&[(VOTERS.to_owned(), format!("{voters},{voter}"))].into());
    }
}
