//! The consumer protocol: subscriptions and assignments in version 0, and the assignor `range`. Other clients write these bytes, so
//! their lengths may be wrong. Later versions only add fields at the end. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::brokers::{Partition, by_topic};

const VERSION: i16 = 0;
const NO_USER_DATA: i32 = -1;

pub fn encode_subscription(topics: &BTreeSet<String>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(VERSION);
    out.put_i32(topics.len() as i32);
    for topic in topics {
        put_name(&mut out, topic);
    }
    out.put_i32(NO_USER_DATA);
    out.freeze()
}

/// The topics of a subscription. None if it has another format.
pub fn subscribed_topics(mut subscription: &[u8]) -> BTreeSet<String> {
    let bytes = &mut subscription;
    let mut read = || -> Option<BTreeSet<String>> {
        let _version = bytes.try_get_i16().ok()?;
        (0..bytes.try_get_i32().ok()?).map(|_| get_name(bytes).map(str::to_owned)).collect()
    };
    read().unwrap_or_default()
}

pub fn encode_assignment(partitions: &[Partition]) -> Bytes {
    let topics = by_topic(partitions.iter().map(|(topic, index)| (topic.as_str(), *index)));
    let mut out = BytesMut::new();
    out.put_i16(VERSION);
    out.put_i32(topics.len() as i32);
    for (topic, indexes) in topics {
        put_name(&mut out, &topic.0);
        out.put_i32(indexes.len() as i32);
        for index in indexes {
            out.put_i32(index);
        }
    }
    out.put_i32(NO_USER_DATA);
    out.freeze()
}

/// The partitions of a consumer protocol assignment, or an empty list if it has another format.
pub fn assigned_partitions(mut assignment: &[u8]) -> Vec<Partition> {
    read_assignment(&mut assignment).unwrap_or_default()
}

fn read_assignment(bytes: &mut &[u8]) -> Option<Vec<Partition>> {
    let _version = bytes.try_get_i16().ok()?;
    let topics = bytes.try_get_i32().ok()?;
    let mut partitions = Vec::new();
    for _ in 0..topics {
        let name = get_name(bytes)?;
        let count = bytes.try_get_i32().ok()?;
        for _ in 0..count {
            partitions.push((name.to_owned(), bytes.try_get_i32().ok()?));
        }
    }
    Some(partitions)
}

/// Writes a topic name. Its length fits into an `i16`, because the topic has been looked up.
fn put_name(out: &mut BytesMut, name: &str) {
    out.put_i16(name.len() as i16);
    out.put_slice(name.as_bytes());
}

fn get_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
    std::str::from_utf8(bytes.split_off(..len)?).ok()
}

/// Gives each subscriber of a topic a range of its partitions, in the order of the member ids.
pub fn assign_ranges(
    subscriptions: &BTreeMap<String, BTreeSet<String>>,
    partitions_of: impl Fn(&str) -> i32,
) -> BTreeMap<String, Vec<Partition>> {
    let mut assigned: BTreeMap<_, _> =
        subscriptions.keys().map(|member| (member.clone(), Vec::new())).collect();
    for topic in subscriptions.values().flatten().collect::<BTreeSet<_>>() {
        let members: Vec<_> =
            subscriptions.iter().filter(|(_, topics)| topics.contains(topic)).map(|(id, _)| id).collect();
        let count = partitions_of(topic);
        let among = members.len() as i32;
        let first = |rank: i32| rank * (count / among) + rank.min(count % among);
        for (rank, member) in (0..).zip(members) {
            let range = (first(rank)..first(rank + 1)).map(|index| (topic.clone(), index));
            assigned.entry(member.clone()).or_default().extend(range);
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_assignment_in_another_format_has_no_partitions() {
        for bytes in [&b""[..], b"\0", b"\0\0\xff\xff\xff\xff", b"\0\0\0\0\0\x09", b"streams: whatever"] {
            assert_eq!(assigned_partitions(bytes), []);
        }
        let one = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x05\xff\xff\xff\xff";
        assert_eq!(assigned_partitions(one), [("t".to_owned(), 0), ("t".to_owned(), 5)]);
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn each_partition_goes_to_one_of_its_subscribers(
            subscriptions in prop::collection::btree_map("[a-e]", prop::collection::btree_set("[x-z]", 0..3), 1..5),
            count in 0..12i32,
        ) {
            let mut all = Vec::new();
            for (member, partitions) in assign_ranges(&subscriptions, |_| count) {
                let topics = &subscriptions[&member];
                prop_assert_eq!(&subscribed_topics(&encode_subscription(topics)), topics);
                prop_assert_eq!(&assigned_partitions(&encode_assignment(&partitions)), &partitions);
                prop_assert!(partitions.iter().all(|(topic, _)| topics.contains(topic)));
                all.extend(partitions);
            }
            all.sort();
            let topics: BTreeSet<_> = subscriptions.values().flatten().collect();
            let expected = topics.into_iter().flat_map(|topic| (0..count).map(move |index| (topic.clone(), index)));
            prop_assert_eq!(all, expected.into_iter().collect::<Vec<_>>());
        }
    }
}
