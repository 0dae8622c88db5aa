//! What differs between images, beside a comparison of everything.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;

const TOPICS: u128 = 60;

/// What happens to one of many topics, or to the settings of a broker.
#[derive(Clone, Debug)]
enum Change {
    Create(u128, usize),
    Remove(u128),
    Grow(u128, usize),
    Set(ConfigResource),
    Register(i32),
}

fn any_change() -> impl Strategy<Value = Change> {
    let topic = || 1..TOPICS + 20;
    let resource = prop_oneof![
        2 => topic().prop_map(|n| ConfigResource::Topic(id(n))),
        1 => Just(ConfigResource::ClusterDefault),
        1 => Just(ConfigResource::Broker(NodeId(2))),
    ];
    prop_oneof![
        4 => (topic(), 1..40_usize).prop_map(|(n, partitions)| Change::Create(n, partitions)),
        4 => topic().prop_map(Change::Remove),
        4 => (topic(), 1..20_usize).prop_map(|(n, added)| Change::Grow(n, added)),
        3 => resource.prop_map(Change::Set),
        1 => (1..3_i32).prop_map(Change::Register),
    ]
}

/// The change as records, or none if the image does not allow it.
fn records(image: &Image, change: Change) -> Vec<Record> {
    let known = |n| image.topic(id(n)).map(|topic| topic.partition_count());
    match change {
        Change::Create(n, partitions) if known(n).is_none() => create(n, partitions),
        Change::Remove(n) if known(n).is_some() => vec![Record::RemoveTopic { id: id(n) }],
        Change::Grow(n, added) => {
            let first = known(n).unwrap_or(0);
            let last = known(n).map_or(0, |first| first + added as i32);
            (first..last).map(|index| partition(n, index, &[1, 2])).collect()
        }
        Change::Set(resource @ ConfigResource::Topic(id)) if image.topic(id).is_some() => {
            vec![config(resource, "retention.ms", Some("x"))]
        }
        Change::Set(ConfigResource::Topic(_)) | Change::Create(..) | Change::Remove(_) => vec![],
        Change::Set(resource) => vec![config(resource, "log.retention.ms", Some("x"))],
        Change::Register(node) => vec![broker(node, image.last_broker_epoch().0 + 1)],
    }
}

/// A topic whose name is its id's, so that one of them comes again.
fn create(n: u128, partitions: usize) -> Vec<Record> {
    let partitions = (0..partitions as i32).map(|index| partition(n, index, &[1, 2]));
    std::iter::once(topic(n, &n.to_string())).chain(partitions).collect()
}

fn compared(old: &Image, new: &Image) -> ImageDelta {
    let gone = |topic: &&Arc<Topic>| new.topic(topic.id).is_none();
    let changed = new.topics().filter(|topic| old.topic(topic.id) != Some(topic)).map(|topic| {
        let before = old.topic(topic.id);
        let is_new =
            |index: &PartitionIndex| before.and_then(|b| b.partition(*index)) != topic.partition(*index);
        TopicDelta {
            topic: topic.clone(),
            partitions: topic.partitions().map(|(index, _)| index).filter(is_new).collect(),
            configs: before.is_some_and(|before| before.configs != topic.configs),
        }
    });
    let nodes = || (1..3).map(NodeId);
    ImageDelta {
        deleted: old.topics().filter(gone).cloned().collect(),
        changed: changed.collect(),
        brokers: nodes().filter(|node| old.broker(*node) != new.broker(*node)).collect(),
        broker_configs: nodes()
            .filter(|node| old.broker_configs(*node) != new.broker_configs(*node))
            .collect(),
        cluster_configs: old.cluster_configs() != new.cluster_configs(),
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(64))]
    #[test]
    fn a_delta_tells_all_that_differs_and_nothing_else(
        changes in prop::collection::vec(any_change(), 0..60),
        from in any::<prop::sample::Index>(),
        to in any::<prop::sample::Index>(),
    ) {
        let mut log = Log::with_brokers(2);
        for n in 1..TOPICS {
            log.apply(create(n, (n % 37) as usize + 1)).unwrap();
        }

        let mut images = vec![Image::default(), log.image().clone()];
        for change in changes {
            let records = records(log.image(), change);
            log.apply(records).unwrap();
            images.push(log.image().clone());
        }

        let old = &images[from.index(images.len())];
        let new = &images[to.index(images.len())];
        prop_assert_eq!(ImageDelta::between(old, new), compared(old, new));

        // As after a snapshot that was installed: nothing is shared.
        let restored = State::restore(log.state.snapshot(1 << 20)).unwrap();
        prop_assert_eq!(ImageDelta::between(restored.image(), log.image()), ImageDelta::default());
        prop_assert_eq!(ImageDelta::between(old, restored.image()), compared(old, log.image()));
    }
}
