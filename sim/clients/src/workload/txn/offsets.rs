//! Fetches the offsets that copiers commit in their transactions.

use std::collections::BTreeMap;

use super::calls::{ALWAYS, Caller, To};
use crate::check::{Lookup, TopicPartition, TxnEvent};
use crate::workload::actor::Actor;
use crate::workload::commits::{WITH_NAMES, by_topic, fetch_request, offsets_in};

/// The group of all copiers.
pub const GROUP: &str = "copiers";
/// The first version with `require_stable`.
const WITH_STABLE: i16 = 7;

/// Returns the group's positions in these partitions. With `is_stable`, returns `None` while offsets are pending.
pub async fn fetch(
    actor: &mut Actor,
    caller: &mut Caller,
    partitions: &[TopicPartition],
    is_stable: bool,
) -> Option<(BTreeMap<TopicPartition, i64>, Lookup)> {
    let topics = by_topic(partitions);
    let to = To::Group(GROUP.into());
    let floor = if is_stable { WITH_STABLE } else { 1 };
    let build = |version, _| fetch_request(version, GROUP, Some(&topics), is_stable);
    let response = caller.ask(actor, &to, ALWAYS, floor..=WITH_NAMES, build).await.ok()?;
    let lookup = Lookup { broker: response.broker, span: response.span };
    let all = offsets_in(&response.response)?;
    let mut positions = BTreeMap::new();
    for tp in partitions {
        let entry =
            all.iter().find(|(topic, partition, ..)| **topic == *tp.topic && *partition == tp.partition);
        let parsed =
            entry.map(|(.., offset, metadata)| (*offset, metadata.as_ref().map(|text| text.parse::<u64>())));
        let found = match parsed {
            Some((-1, _)) => None,
            Some((offset, Some(Ok(txn)))) => Some((offset, txn)),
            _ => {
                actor.unexpected(format!("OffsetFetch of {GROUP} has {entry:?} for {tp}"));
                return None;
            }
        };
        let event = TxnEvent::OffsetFetched { group: GROUP.into(), tp: tp.clone(), found, is_stable, lookup };
        actor.record_txn(event);
        positions.insert(tp.clone(), found.map_or(0, |(offset, _)| offset));
    }
    Some((positions, lookup))
}
