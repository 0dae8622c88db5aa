//! `tier-restore` with a real broker: a new cluster restores each topic from the store, serves its batches at their offsets,
//! accepts a record, and deletes the topic again. The original cluster keeps running, and `tier-complete` detects any harm to it.
//! The responses of `norn tier` must match the manifests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use norn_clients::check::TopicPartition;
use norn_clients::workload::tools::Tools;
use norn_core::metadata::{Image, Topic};
use norn_core::tier::api::{Command, Detail, Restore, Source};
use norn_core::tier::{Manifest, ObjectName};
use norn_env::clock;
use norn_protocol::batch::BatchIter;
use norn_protocol::types::TopicId;
use serde_json::{Value, json};

use super::{manifest, newest_manifest, prefix, store};
use crate::report::Finding;
use crate::tape::mirror::source_ip;
use crate::tape::{BrokerNode, DELETE_DELAY, Tape};
use crate::world::{BrokerHost, FaultLog, host_numbers, on_host};

/// The index of the new broker. It is in the network of a mirror's source, which has none of the world's security.
const HOST: usize = 9;
const LASTS_MAX: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A cluster of one broker, with the world's settings for the store.
pub(super) fn lone_broker(tape: &Tape, index: usize) -> BrokerNode {
    let mut spec = Tape::idle(tape.seed).world.brokers.remove(0);
    let of_store = tape.world.brokers[0].config.clone().into_iter().filter(|(name, _)| {
        name.contains("remote.log.")
            || name.starts_with("internal.journal")
            || name.starts_with("internal.reserve")
    });
    spec.config.extend(of_store);
    spec.config.insert("listeners".to_owned(), format!("PLAINTEXT://{}:9092", source_ip(index)));
    spec.config.insert("offsets.topic.num.partitions".to_owned(), "1".to_owned());
    // A delay would hide a wrong deletion.
    spec.config.insert(DELETE_DELAY.to_owned(), "0".to_owned());
    spec
}

pub(super) async fn check(tape: &Tape, log: &FaultLog) -> Option<Finding> {
    // The original would delete objects under the reader, or the store lacks offsets.
    let corrupt: Vec<_> = log.tiers.with(|observed| observed.corruption.originals.keys().cloned().collect());
    let is_whole = |topic: &Topic| {
        !topic.configs.contains_key("retention.ms")
            && log.corrupted.iter().all(|flip| *flip.topic != *topic.name)
            && corrupt.iter().all(|name| !name.contains(&topic.id.to_string()))
    };
    let image = log.newest.image();
    let topics: Vec<_> =
        image.topics().filter(|topic| topic.is_tiered() && is_whole(topic)).cloned().collect();

    let host = BrokerHost::build(HOST, lone_broker(tape, HOST)).expect("other brokers have these settings");
    let seed = tape.seed;
    let broker = host.clone();
    let drill = async move {
        while !broker.serves() {
            clock::sleep(POLL_INTERVAL).await;
        }
        let mut drill =
            Drill { tools: Tools::new(seed, "restore", vec![broker.address()]), broker: broker.address() };
        for topic in topics {
            drill.restore(&image, &topic).await.map_err(|detail| format!("{}: {detail}", topic.name))?;
        }
        drill.delete_all(&image).await;
        Ok::<_, String>(())
    };
    let ended = on_host("restore", host_numbers::RESTORE, async move {
        clock::timeout_at(clock::now() + LASTS_MAX, drill).await
    })
    .await;
    host.kill();
    let detail = ended?
        .unwrap_or_else(|_| Err(format!("the restore test did not finish within {LASTS_MAX:?}")))
        .err()?;
    Some(Finding::new("tier-restore", format!("in a new cluster, {detail}")))
}

struct Drill {
    tools: Tools,
    broker: SocketAddr,
}

impl Drill {
    async fn ask(&mut self, command: Value) -> Result<Value, String> {
        let mut response =
            self.tools.ask(&command).await.ok_or_else(|| format!("{command} got no response"))?;
        if response["error_code"] == 0 {
            Ok(response["result"].take())
        } else {
            Err(format!("{command} gets {response}"))
        }
    }

    async fn restore(&mut self, image: &Image, topic: &Topic) -> Result<(), String> {
        let source =
            Source { cluster: image.cluster_id().unwrap_or_default().to_string(), topic_id: topic.id };
        let configs = [("min.insync.replicas", "1"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let name = topic.name.to_string();
        let restore = Restore { configs, ..Restore::new(source.clone(), name.clone()) };
        let restored = self.ask(json!(Command::RestoreTopic(restore))).await?;
        let mut manifests = vec![];
        for (index, _) in topic.partitions() {
            let stored = manifest(&newest_manifest(&prefix(image, topic, index)).unwrap_or_default())?;
            self.read(&TopicPartition::new(&name.as_str().into(), index.0), &stored).await?;
            manifests.push(stored);
        }

        // Merges may go on, which change none of these sums.
        let sums = json!({
            "name": name,
            "partitions": manifests.len(),
            "manifests": manifests.len(),
            "offsets": manifests.iter().map(|stored| stored.end.0 - stored.start.0).sum::<i64>(),
            "bytes": manifests.iter().map(Manifest::bytes).sum::<u64>(),
        });
        if !agrees(&restored["topic"], &sums) {
            return Err(format!("the restore reports {restored}, but the store has {sums}"));
        }
        self.check_source(source, sums, &manifests).await?;
        self.check_status(&name, &manifests).await?;
        self.tools.produce(&name, 100).await;
        Ok(())
    }

    async fn require(&mut self, command: Value, expected: Value) -> Result<(), String> {
        let response = self.ask(command.clone()).await?;
        if !agrees(&response, &expected) {
            return Err(format!("{command} returned {response} instead of {expected}"));
        }
        Ok(())
    }

    /// Checks what the new cluster says of the original's folder.
    async fn check_source(
        &mut self,
        source: Source,
        sums: Value,
        manifests: &[Manifest],
    ) -> Result<(), String> {
        let inspect = Command::Inspect { source: source.clone(), detail: Detail::Full };
        let entry = json!({ "topic": sums, "state": "tiered", "is_own": false, "successor": null });
        self.require(json!(inspect), json!([entry])).await?;

        let describe = Command::Describe { source: source.clone(), detail: Detail::Brief };
        let brief = json!({ "topic": { "name": sums["name"], "manifests": 1 }, "is_own": false });
        self.require(json!(describe), brief).await?;

        let Some(stored) = manifests.iter().find(|stored| stored.start < stored.end) else { return Ok(()) };
        let verify =
            Command::Verify { source, partition: stored.prefix.partition, from: stored.end.plus(-1) };
        self.require(json!(verify), json!({ "objects": 1, "problems": [] })).await
    }

    /// Checks the status of a restored topic, from its first partition on and from its second.
    async fn check_status(&mut self, name: &str, manifests: &[Manifest]) -> Result<(), String> {
        for (index, stored) in manifests.iter().enumerate().take(2) {
            let after = Some((name.to_owned(), stored.prefix.partition - 1));
            let page = self.ask(json!(Command::Status { is_led: index == 0, after })).await?;
            let expected = json!({
                "topic": name,
                "partition": index,
                "start": stored.start,
                "tiered_end": stored.end,
                "tiered_bytes": stored.bytes(),
            });
            let row = &page[0];
            if !agrees(row, &expected) || row["local"][1] != expected["tiered_end"] {
                return Err(format!("the status has {row} instead of {expected}"));
            }
        }
        Ok(())
    }

    async fn read(&mut self, tp: &TopicPartition, stored: &Manifest) -> Result<(), String> {
        let mut expected = BTreeMap::new();
        let mut served = BTreeMap::new();
        for entry in &stored.objects {
            let object =
                store().get(&stored.name_of(entry)).ok_or("an object of the original cluster is missing")?;
            add_batches(&mut expected, &object.slice(..entry.bytes as usize));
        }

        let mut position = stored.start.0;
        loop {
            match self.tools.fetch(self.broker, tp, position).await {
                Some((range, _)) if range != (stored.start.0..stored.end.0) => {
                    return Err(format!(
                        "{tp} has the offsets {range:?}, but the store has {}..{}",
                        stored.start, stored.end
                    ));
                }
                Some((_, batches)) => position = add_batches(&mut served, &batches).unwrap_or(position),
                None => clock::sleep(POLL_INTERVAL).await,
            }
            if position >= stored.end.0 {
                break;
            }
        }

        let mut wanted = expected.range(stored.start.0..);
        let missing = wanted.find(|(offset, batch)| served.get(*offset) != Some(*batch));
        match missing {
            Some((offset, _)) => Err(format!("{tp} lacks the stored batch at offset {offset}")),
            None => Ok(()),
        }
    }

    /// Returns when the new cluster has no objects any more.
    async fn delete_all(&mut self, original: &Image) {
        let restored = || -> Option<TopicId> {
            let mut names = store().snapshot().into_keys().filter_map(|name| ObjectName::parse(&name));
            names
                .find(|name| Some(&*name.prefix.cluster) != original.cluster_id())
                .map(|name| name.prefix.topic_id)
        };
        while let Some(topic) = restored() {
            self.tools.delete(topic.0).await;
            clock::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Adds the batches that have records, by their offsets. Returns the offset after the last batch.
pub(super) fn add_batches(batches: &mut BTreeMap<i64, Bytes>, bytes: &Bytes) -> Option<i64> {
    let mut next = None;
    for (header, batch) in BatchIter::new(bytes).map_while(Result::ok) {
        if !header.is_empty() {
            batches.insert(header.base_offset.0, bytes.slice_ref(batch));
        }
        next = Some(header.next_offset().0);
    }
    next
}

/// Whether the response has the expected value. Its objects may have further fields.
fn agrees(response: &Value, expected: &Value) -> bool {
    match (response, expected) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, value)| agrees(&response[name], value)),
        (Value::Array(items), Value::Array(wanted)) => {
            items.len() == wanted.len() && items.iter().zip(wanted).all(|(item, value)| agrees(item, value))
        }
        _ => response == expected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_may_have_further_fields_but_no_further_items() {
        let response = json!([{ "objects": 1, "problems": ["lost"] }]);
        assert!(agrees(&response, &json!([{ "objects": 1 }])));
        for expected in [json!([{ "objects": 2 }]), json!([{ "problems": [] }]), json!([{ "bytes": 0 }])] {
            assert!(!agrees(&response, &expected), "{expected}");
        }
    }
}
