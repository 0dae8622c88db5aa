//! Runs clones of nodes beside the originals, as a cloned machine or a restore test would. The checks tolerate no effect of a
//! clone.
//!
//! # Not covered
//!
//! - Clones run only without TLS, and none starts while its original is down.

use std::time::Duration;

use futures::future::join_all;
use norn_clients::check::TopicPartition;
use norn_clients::workload::tools::Tools;
use norn_core::tier::SILENT_CHECKS;
use norn_env::clock::{self, Instant};
use norn_env::sim::DiskCtl;

use super::Fault;
use super::injector::FaultInjector;
use crate::tape::{BrokerNode, Serves, set_listeners};
use crate::world::tier::times::Times;
use crate::world::{BrokerHost, Newest, addresses, host_numbers, on_host, tier};

/// The index of the first copy's host.
const FIRST_HOST: usize = 40;
const COPIES_MAX: usize = 60;
/// How long the originals are stopped while they are cloned.
const STOPPED_FOR_MS: u64 = 300;
/// The pause between the writes of the clones' producer.
const PAUSE: Duration = Duration::from_millis(200);
/// The offset with which DeleteRecords deletes all records.
const HIGH_WATERMARK: i64 = -1;

impl FaultInjector {
    pub(super) async fn copies(&self, fault: &Fault) {
        let Fault::Copies { broker, count, is_stopped, for_ms } = *fault else { return };
        let all = self.brokers.iter().cycle().skip(broker).take(self.brokers.len());
        let originals: Vec<_> = all.filter(|host| host.is_broker()).take(count).collect();
        if !self.comes_true(self.after_ms(for_ms), || self.is_quiet()).await {
            return;
        }

        let stop = |host: &BrokerHost| {
            Box::pin(self.inject(Fault::GracefulStop { broker: host.index, down_ms: STOPPED_FOR_MS }))
        };
        let copy = async {
            self.comes_true(self.end, || !is_stopped || originals.iter().all(|host| !host.is_running()))
                .await;
            let copy_dirs = |host: &&BrokerHost| {
                host.data_dirs()
                    .into_iter()
                    .map(|dir| (DiskCtl::current().copy(host.key, &dir), dir))
                    .collect::<Vec<_>>()
            };
            originals.iter().map(copy_dirs).collect::<Vec<_>>()
        };
        let stopped: &[BrokerHost] = if is_stopped { &self.brokers[..] } else { &[] };
        let (disks, _) = futures::join!(copy, join_all(stopped.iter().map(stop)));

        // A clone that starts while its original is down counts as that node at a new address.
        let is_quiet = self.comes_true(self.after_ms(for_ms), || self.is_quiet()).await;
        let first = FIRST_HOST + self.log(|log| log.copies.len());
        if !is_quiet || first > FIRST_HOST + COPIES_MAX {
            return;
        }
        self.note(fault);

        let voters = (first..)
            .zip(&originals)
            .map(|(index, host)| format!("{}@broker-{}:5001", host.node(), index + 1));
        let voters = voters.collect::<Vec<_>>().join(",");
        let mut hosts = vec![];
        for ((index, original), dirs) in (first..).zip(&originals).zip(disks) {
            let mut config = original.settings();
            set_listeners(&mut config, index, Serves::PeersAndClients);
            config.entry("controller.quorum.voters".to_owned()).and_modify(|listed| {
                if count > 1 {
                    listed.clone_from(&voters)
                }
            });

            let Ok(host) =
                BrokerHost::build(index, BrokerNode { config, ..BrokerNode::clone(&original.spec) })
            else {
                break;
            };
            for (copy, dir) in dirs {
                DiskCtl::current().restore(host.key, &dir, copy);
            }
            self.log(|log| log.copies.push(host.key));

            let may_see_silence =
                Duration::from_millis(for_ms) >= Times::new(&host).lease_interval * SILENT_CHECKS;
            if may_see_silence {
                tier::store().make_read_only(host.key);
            } else {
                self.log(|log| log.tiers.admit_clone(host.key));
            }
            hosts.push(host);
        }

        let until = self.after_ms(for_ms);
        let deletes_from = self.after_ms(for_ms / 2);
        let work = use_copies(hosts.clone(), self.log(|log| log.newest.clone()), first as u64, deletes_from);
        let number = host_numbers::FIRST_CLONE_PRODUCER + (first - FIRST_HOST) as u8;
        let drill = on_host("drill", number, async move {
            let _ = clock::timeout_at(until, work).await;
        });

        // The manual requires the originals to run until their clones have started. If another fault stops an original, its clone
        // stops too.
        let guards = originals.iter().zip(&hosts).map(|(original, copy)| async move {
            original.ended().await;
            if !copy.served() {
                copy.kill();
            }
            std::future::pending::<()>().await
        });
        futures::future::select(Box::pin(drill), join_all(guards.collect::<Vec<_>>())).await;
        for host in &hosts {
            host.kill();
        }
    }
}

/// Produces to all topics of the copies. From `deletes_from` on, also trims and deletes the tiered ones. Never returns.
async fn use_copies(copies: Vec<BrokerHost>, newest: Newest, seed: u64, deletes_from: Instant) {
    let mut tools = Tools::new(seed, "drill", addresses(&copies));
    loop {
        let topics: Vec<_> = newest.image().topics().filter(|topic| !topic.is_internal()).cloned().collect();
        for topic in &topics {
            tools.produce_anywhere(&topic.name, topic.partition_count()).await;
        }
        clock::sleep(PAUSE).await;

        // Only a clone that is a controller is guaranteed not to forward requests to the originals.
        let Some(controller) = copies.iter().find(|copy| copy.is_controller()) else { continue };
        if copies.len() < 2 || clock::now() < deletes_from {
            continue;
        }
        for (position, topic) in topics.iter().filter(|topic| topic.is_tiered()).enumerate() {
            tools.brokers = vec![controller.address()];
            if position.is_multiple_of(2) {
                let tp = TopicPartition::new(&topic.name.to_string().into(), 0);
                tools.delete_records(controller.address(), &tp, HIGH_WATERMARK).await;
            } else {
                tools.delete(topic.id.0).await;
            }
        }
    }
}
