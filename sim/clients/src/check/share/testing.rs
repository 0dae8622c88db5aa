//! Helpers to write histories of one share-partition in tests. Requests go to the first broker and take no time. Locks last 10 s, and
//! each session sends one acknowledgement at most.

use crate::check::testing::{Check, offsets_topic, secs, span, tp};
use crate::check::{AckType, CheckContext, Delivery, Event, Log, ShareCall, ShareEvent, SharePartition};

/// The number of the checker's findings. `others` are the events about the log.
pub fn verdict(check: Check, others: &[Event], ctx: &CheckContext, events: &[ShareEvent]) -> usize {
    let mut all = [&[offsets_topic(true)], others].concat();
    let partition = SharePartition { group: "g".into(), tp: tp() };
    all.extend(events.iter().map(|event| Event::Share(partition.clone(), event.clone())));
    check(&Log::new(&all), ctx).len()
}

fn call(session: u64, at: u64) -> ShareCall {
    ShareCall { client: session as u32, session, broker: 0, span: span(at, at) }
}

/// Each delivery is an offset and a count.
pub fn fetched(session: u64, deliveries: &[(i64, i16)], at: u64) -> ShareEvent {
    let deliveries = deliveries.iter().map(|&(offset, count)| Delivery { offset, count, epoch: Some(0) });
    ShareEvent::Fetched { call: call(session, at), deliveries: deliveries.collect(), lock: secs(10) }
}

pub fn ack_sent(session: u64, offsets: &[i64], kind: AckType, at: u64) -> ShareEvent {
    let types = offsets.iter().map(|offset| (*offset, kind)).collect();
    ShareEvent::AckSent { ack: session, session, types, at: secs(at) }
}

pub fn ack_done(session: u64, error: i16, at: u64) -> ShareEvent {
    ShareEvent::AckDone { ack: session, error, call: call(session, at) }
}

pub fn reset(to: i64, acked: Option<bool>, at: u64) -> Vec<ShareEvent> {
    let done = acked.map(|acked| ShareEvent::ResetDone { reset: 1, acked, at: secs(at) });
    [ShareEvent::ResetSent { reset: 1, to, at: secs(at) }].into_iter().chain(done).collect()
}

pub fn loaded(broker: usize, at: u64) -> ShareEvent {
    ShareEvent::Loaded { broker, leader_epoch: 0, start: 0, at: secs(at) }
}
