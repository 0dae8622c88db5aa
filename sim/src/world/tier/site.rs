//! A single-broker cluster with one tiered partition, and the steps that the scenarios perform on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use norn_clients::check::TopicPartition;
use norn_clients::workload::tools::Tools;
use norn_core::metadata::{TIERED_SETTING, Tier};
use norn_core::tier::api::{Command, Restore, Source};
use norn_core::tier::restoring::unfinished_name;
use norn_core::tier::{Manifest, Prefix, newest_manifest, verify_object};
use norn_env::clock;
use norn_env::sim::ObjectsCtl;
use norn_node::observation::{Observation, ReplicaObservation};
use norn_protocol::types::PartitionIndex;
use serde_json::{Value, json};

use super::drill::add_batches;
use super::prefix;
use crate::world::{BrokerHost, Newest, observe};

const TOPIC: &str = "kept";
const PARTITION: PartitionIndex = PartitionIndex(0);
const LOCAL_BYTES: &str = "local.retention.bytes";
const BATCHES: usize = 4;
const BATCH_BYTES: usize = 700;
/// The time limit for each step. It allows for several waits for an inactive owner.
const STEP_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Batches of one record, by their offsets.
pub(super) type Batches = BTreeMap<i64, Bytes>;

/// A way to delete all records of the topic.
#[derive(Clone, Copy)]
pub(super) enum Deletion {
    Trim,
    Retention,
    Topic,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreKind {
    Plain,
    TakeOver,
}

pub(super) struct Site {
    pub host: BrokerHost,
    /// The batches that this cluster must serve.
    pub batches: Batches,
    store: ObjectsCtl,
    tools: Tools,
    newest: Newest,
    local_start: Arc<AtomicI64>,
}

/// Runs a step, which `what` names in the finding if it does not end.
async fn in_time<T>(what: &str, step: impl Future<Output = T>) -> Result<T, String> {
    let ended = clock::timeout_at(clock::now() + STEP_MAX, step).await;
    ended.map_err(|_| format!("{what} did not finish within {STEP_MAX:?}"))
}

pub(super) async fn until(what: &str, is_done: impl Fn() -> bool) -> Result<(), String> {
    let step = async move {
        while !is_done() {
            clock::sleep(POLL_INTERVAL).await;
        }
    };
    in_time(what, step).await
}

fn tier_of(newest: &Newest) -> Option<Tier> {
    newest.image().topic_by_name(TOPIC)?.tier(PARTITION)
}

fn source(prefix: &Prefix) -> Source {
    Source { cluster: prefix.cluster.to_string(), topic_id: prefix.topic_id }
}

fn purge(prefix: &Prefix) -> Value {
    json!(Command::Purge { source: source(prefix) })
}

fn partition() -> TopicPartition {
    TopicPartition::new(&TOPIC.into(), PARTITION.0)
}

impl Site {
    /// Watches a host whose broker has not run yet.
    pub fn new(seed: u64, host: BrokerHost, store: ObjectsCtl) -> Self {
        let tools = Tools::new(seed, &host.name(), vec![host.address()]);
        let site = Self {
            host,
            batches: Batches::new(),
            store,
            tools,
            newest: Newest::default(),
            local_start: Arc::default(),
        };
        let newest = site.newest.clone();
        let local_start = site.local_start.clone();
        observe(std::slice::from_ref(&site.host), move |value| {
            newest.observe(value);
            if let Some(Observation::Replica(log, ReplicaObservation::LogStart(start))) = value.downcast_ref()
                && &*log.topic == TOPIC
            {
                local_start.store(start.0, Relaxed);
            }
        });
        site
    }

    pub fn prefix(&self) -> Result<Prefix, String> {
        let image = self.newest.image();
        let topic = image.topic_by_name(TOPIC).ok_or("the topic no longer exists")?;
        Ok(prefix(&image, topic, PARTITION))
    }

    pub fn end(&self) -> i64 {
        self.batches.keys().next_back().map_or(0, |last| last + 1)
    }

    pub async fn start(&mut self) -> Result<(), String> {
        self.host.start();
        until("a startup", || self.host.serves()).await
    }

    pub async fn stop(&mut self, is_killed: bool) -> Result<(), String> {
        if !is_killed {
            self.host.tell_to_stop();
            in_time("a shutdown", self.host.ended()).await?;
        }
        self.host.kill();
        Ok(())
    }

    pub async fn create(&mut self) -> Result<(), String> {
        let configs = [(TIERED_SETTING, "true"), (LOCAL_BYTES, "0"), ("internal.segment.bytes", "2000")];
        let step = async {
            while !self.tools.create(TOPIC, &[1], &configs).await {
                clock::sleep(POLL_INTERVAL).await;
            }
        };
        in_time("the creation of the topic", step).await
    }

    /// Lets the disk keep all further records, or none that the store has.
    pub async fn keep_local(&mut self, keeps: bool) {
        self.tools.configure(TOPIC, LOCAL_BYTES, Some(if keeps { "-2" } else { "0" })).await;
    }

    /// Produces some batches, which must follow the known ones, and adds them to these.
    pub async fn write(&mut self) -> Result<(), String> {
        for _ in 0..BATCHES {
            // The length tells the batches of different clusters apart.
            in_time("a write", self.tools.produce(TOPIC, BATCH_BYTES + self.host.index)).await?;
        }
        let end = self.end();
        let added = self.read(end).await?;
        if added.len() < BATCHES {
            return Err(format!(
                "only {} of {BATCHES} acknowledged batches were found after offset {end}",
                added.len()
            ));
        }
        self.batches.extend(added);
        Ok(())
    }

    async fn read(&mut self, from: i64) -> Result<Batches, String> {
        let what = format!("a read from offset {from} on");
        let step = async {
            let mut served = Batches::new();
            let mut position = from;
            loop {
                let Some((offsets, bytes)) =
                    self.tools.fetch(self.host.address(), &partition(), position).await
                else {
                    clock::sleep(POLL_INTERVAL).await;
                    continue;
                };
                position = add_batches(&mut served, &bytes).unwrap_or(position);
                if position >= offsets.end {
                    return served;
                }
            }
        };
        in_time(&what, step).await
    }

    pub async fn await_upload(&mut self) -> Result<(), String> {
        let end = self.end();
        until("an upload", || tier_of(&self.newest).is_some_and(|tier| tier.end.0 >= end)).await
    }

    /// Writes, and waits until only the store has the records. Both the store and the broker must then yield all batches.
    pub async fn write_and_verify(&mut self) -> Result<(), String> {
        self.write().await?;
        self.await_upload().await?;
        let end = self.end();
        until("the local retention", || self.local_start.load(Relaxed) >= end).await?;

        self.verify().await
    }

    /// Takes the store over from a stopped copy of this cluster, and writes after that copy's batches.
    pub async fn continue_after(&mut self, former: &Site) -> Result<(), String> {
        self.batches = former.batches.clone();
        self.reclaim().await?;
        self.write().await?;
        self.await_upload().await?;
        self.verify().await
    }

    /// Checks that both the store and the broker yield all batches.
    async fn verify(&mut self) -> Result<(), String> {
        let stored = self.stored()?;
        let served = self.read(0).await?;
        for (holder, found) in [("the store", stored), ("the broker", served)] {
            let changed = self.batches.iter().find(|(offset, batch)| found.get(*offset) != Some(*batch));
            if let Some((offset, _)) = changed {
                return Err(format!("{holder} lacks the acknowledged batch at offset {offset}"));
            }
        }
        Ok(())
    }

    /// The batches that a restore would find. A broker's cache could hide their loss.
    fn stored(&self) -> Result<Batches, String> {
        let prefix = self.prefix()?;
        let get = |name: String| self.store.get(&name).ok_or_else(|| format!("the store lacks {name}"));
        let id = newest_manifest(&self.store.names(&prefix.folder())).ok_or("the store has no manifest")?;
        let manifest =
            Manifest::decode(&get(prefix.manifest(id))?).map_err(|error| format!("{id}: {error}"))?;
        let mut batches = Batches::new();
        for entry in &manifest.objects {
            let object = get(manifest.name_of(entry))?;
            verify_object(&object, entry).map_err(|error| format!("{}: {error}", entry.id))?;
            add_batches(&mut batches, &object.slice(..entry.bytes as usize));
        }
        Ok(batches.split_off(&manifest.start.0))
    }

    /// Tries each way to change the topic's objects, with a pause after each. The cluster may refuse any of them.
    pub async fn misuse(&mut self, pause: Duration) -> Result<(), String> {
        let own = self.prefix()?;
        for _ in 0..BATCHES {
            self.tools.produce_anywhere(TOPIC, 1).await;
            clock::sleep(pause / BATCHES as u32).await;
        }
        self.tools.delete_records(self.host.address(), &partition(), 2).await;
        clock::sleep(pause).await;
        self.tools.configure(TOPIC, "retention.ms", Some("1")).await;
        clock::sleep(pause).await;
        self.tools.delete(own.topic_id.0).await;
        clock::sleep(pause).await;
        self.tools.ask(&purge(&own)).await;
        clock::sleep(pause).await;
        Ok(())
    }

    /// Deletes all records as the store's owner.
    pub async fn delete_all(&mut self, deletion: Deletion) -> Result<(), String> {
        let end = self.end();
        match deletion {
            Deletion::Trim => self.tools.delete_records(self.host.address(), &partition(), end).await,
            Deletion::Retention => self.tools.configure(TOPIC, "retention.ms", Some("1")).await,
            Deletion::Topic => {
                let own = self.prefix()?;
                return self.erase(&own).await;
            }
        }
        until("a deletion of records", || tier_of(&self.newest).is_some_and(|tier| tier.start.0 >= end)).await
    }

    /// Confirms that this cluster is the real owner and not a restore test, as the operator of a cluster with new addresses must.
    pub async fn reclaim(&mut self) -> Result<(), String> {
        self.command(json!(Command::Reclaim {})).await
    }

    pub async fn delete(&mut self) -> Result<(), String> {
        let topic = self.prefix()?.topic_id;
        self.tools.delete(topic.0).await;
        until("the deletion of the topic", || tier_of(&self.newest).is_none()).await
    }

    /// Deletes and purges the topic, and waits until its folder is empty, and the one from which it was restored.
    pub async fn erase(&mut self, origin: &Prefix) -> Result<(), String> {
        let own = self.prefix()?;
        self.delete().await?;
        self.command(purge(&own)).await?;
        let folders = [own.folder(), origin.folder()];
        until("a purge", || folders.iter().all(|folder| self.store.names(folder).is_empty())).await
    }

    pub async fn restore(&mut self, from: &Prefix, kind: RestoreKind) -> Result<(), String> {
        let takes_over = kind == RestoreKind::TakeOver;
        let restore = Restore { takes_over, ..Restore::new(source(from), TOPIC.to_owned()) };
        self.command(json!(Command::RestoreTopic(restore))).await?;
        until("a restore", || tier_of(&self.newest).is_some()).await?;

        let own = self.prefix()?;
        let unfinished = unfinished_name(&own.cluster, own.topic_id);
        until("the clean-up after a restore", || !self.store.contains(&unfinished)).await
    }

    /// Sends a command once. It may outlast the client's timeout, so the caller waits for its effect.
    async fn command(&mut self, command: Value) -> Result<(), String> {
        match self.tools.ask(&command).await {
            Some(response) if response["error_code"] != 0 => Err(format!("{command} gets {response}")),
            _ => Ok(()),
        }
    }
}
