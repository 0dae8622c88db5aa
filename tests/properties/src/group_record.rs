//! Properties of the records of consumer groups, and of the bytes of classic members that such a group decodes.

use std::time::Instant;

use bytes::Bytes;
use norn_core::Millis;
use norn_core::group::{
    Action, ConsumerHeartbeat, Event, GroupConfig, GroupValue, Loader, MemberValue, Record, Slot,
};
use norn_core::metadata::Image;

/// The types of the records of a consumer group.
const TYPES: [u8; 6] = [3, 5, 6, 7, 8, 16];

/// The first byte selects what the others are: the value of one type of record, a key, or a classic member's subscription or
/// assignment. A record is rejected or reads back as written. A coordinator that has loaded it answers a member that joins.
pub fn group_record(input: &[u8]) {
    let Some((&selector, bytes)) = input.split_first() else { return };
    let subscription = Bytes::from_static(&[0; 6]);
    let decoded = match usize::from(selector) % (TYPES.len() + 3) {
        0 => Record::decode(bytes, None),
        1 => Ok(Some(classic_group(Bytes::copy_from_slice(bytes), Bytes::new()))),
        2 => Ok(Some(classic_group(subscription, Bytes::copy_from_slice(bytes)))),
        at => Record::decode(&[0, TYPES[at - 3], 0, 1, b'g', 0, 1, b'm'], Some(bytes)),
    };
    let Ok(Some(record)) = decoded else { return };
    let (key, value) = record.encode();
    assert_eq!(Record::decode(&key, value.as_deref()), Ok(Some(record)));

    let mut loader = Loader::new(GroupConfig::default());
    loader.apply_record(&key, value.as_deref()).expect("decoded above");
    assert_eq!(replies_to_a_join(loader), 1);
}

fn classic_group(subscription: Bytes, assignment: Bytes) -> Record {
    let member = MemberValue {
        member_id: "m".into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        rebalance_timeout_ms: 1000,
        session_timeout_ms: 1000,
        subscription,
        assignment,
    };
    let value = GroupValue {
        protocol_type: "consumer".into(),
        generation: 1,
        protocol: Some("range".into()),
        leader: Some("m".into()),
        state_since: None,
        members: vec![member],
    };
    Record::Group { group: "g".into(), value: Some(value) }
}

/// Runs all jobs and commits all appends that follow from the load and from one heartbeat.
fn replies_to_a_join(loader: Loader) -> usize {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    let now = Instant::now();
    let image = Image::default();
    let mut coordinator = loader.finish_loading(now, Millis(1));
    let request = ConsumerHeartbeat { group_id: "g".into(), member_id: "new".into(), ..Default::default() };
    let mut events = vec![Event::ConsumerHeartbeat { slot: Slot(0), request: Box::new(request) }];
    let mut actions = Vec::new();
    let mut replies = 0;
    loop {
        let is_due = coordinator.next_deadline().is_some_and(|at| at <= now);
        let Some(event) = events.pop().or(is_due.then_some(Event::DeadlineReached)) else { break };
        coordinator.step(event, now, Millis(1), &image, &mut actions);
        for action in actions.drain(..) {
            match action {
                Action::Reply { .. } => replies += 1,
                Action::Append { token, .. } => events.push(Event::Appended { token, result: Ok(()) }),
                Action::Run(job) => events.push(job.run(&image)),
                _ => {}
            }
        }
    }
    replies
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    /// A selector with valid bytes of its kind.
    const VALID: [&[u8]; 9] = [
        b"\x00\0\x05\0\x01g\0\x01m",
        b"\x01\0\x03\0\0\0\x01\0\x01a\xff\xff\xff\xff\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x02\0\0\0\x01\0\x01r",
        b"\x02\0\x01\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x02\xff\xff\xff\xff",
        b"\x03\0\0\0\0\0\x07\x01\0\x08\0\0\0\0\0\0\0\x09",
        b"\x04\0\0\x02i\0\x02c\x02h\x02\x02a\x03.*\0\0\x10\0\0\x01\0\x0d\x01\0\0\x10\0\x02\x02r\x03\0\0\0\0",
        b"\x05\0\0\0\0\0\x06\0",
        b"\x06\0\0\x02topic-id-16bytes\x02\0\0\0\x01\0\0",
        b"\x07\0\0\0\0\0\x06\0\0\0\x05\x01\x01\x02topic-id-16bytes\x02\0\0\0\x01\x01\0\x05\x02\0\0\0\x04\0",
        b"\x08\0\0\x02\x02a\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0",
    ];

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_loaded(nearly_right in nearly(prop::sample::select(&VALID[..]).prop_map(<[u8]>::to_vec))) {
            group_record(&nearly_right);
        }
    }
}
