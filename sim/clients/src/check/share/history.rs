//! An index of the locks, acknowledgements, resets and leaders of each share-partition in a history.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::check::{AckType, Delivery, Event, Log, ShareCall, ShareEvent, SharePartition, Span};

/// INVALID_RECORD_STATE: the member did not hold a lock, and no acknowledgement of the partition took effect.
pub const NOT_LOCKED: i16 = 121;

/// One acquisition of one offset.
pub struct Lock {
    pub call: ShareCall,
    pub delivery: Delivery,
    /// The earliest time at which the lock times out without a renewal.
    pub expires: Duration,
    pub ack: Option<Ack>,
    pub renewal: Option<Ack>,
}

#[derive(Clone, Copy)]
pub struct Ack {
    /// The id of the acknowledgement. All offsets of one request share it.
    pub number: u64,
    pub kind: AckType,
    pub sent: Duration,
}

/// An offset reset that was not rejected.
pub struct Reset {
    pub to: i64,
    pub sent: Duration,
    pub acked: Option<Duration>,
}

/// A leader has loaded the state, or dropped it.
struct Load {
    broker: usize,
    has_state: bool,
    at: Duration,
}

/// The history of one share-partition.
#[derive(Default)]
pub struct ShareHistory<'a> {
    pub events: Vec<&'a ShareEvent>,
    /// The locks of each offset, in the order in which they arrived.
    pub locks: BTreeMap<i64, Vec<Lock>>,
    /// The resets by their ids, which increase over time.
    pub resets: BTreeMap<u64, Reset>,
    responses: BTreeMap<u64, (i16, ShareCall)>,
    /// When the last successful request of each session was sent.
    sessions: BTreeMap<u64, Duration>,
    loads: Vec<Load>,
}

pub fn collect<'a>(log: &Log<'a>) -> BTreeMap<&'a SharePartition, ShareHistory<'a>> {
    let mut histories: BTreeMap<_, ShareHistory<'a>> = BTreeMap::new();
    for event in log.events {
        if let Event::Share(partition, event) = event {
            histories.entry(partition).or_default().note(event);
        }
    }
    histories
}

impl<'a> ShareHistory<'a> {
    fn note(&mut self, event: &'a ShareEvent) {
        self.events.push(event);
        match *event {
            ShareEvent::Fetched { call, ref deliveries, lock } => {
                self.sessions.insert(call.session, call.span.sent);
                for &delivery in deliveries {
                    let lock =
                        Lock { call, delivery, expires: call.span.sent + lock, ack: None, renewal: None };
                    self.locks.entry(delivery.offset).or_default().push(lock);
                }
            }
            ShareEvent::AckSent { ack, session, ref types, at } => {
                for &(offset, kind) in types {
                    let mut locks = self.locks.get_mut(&offset).into_iter().flatten();
                    if let Some(lock) = locks.rfind(|lock| lock.call.session == session) {
                        let place = if kind == AckType::Renew { &mut lock.renewal } else { &mut lock.ack };
                        *place = Some(Ack { number: ack, kind, sent: at });
                    }
                }
            }
            ShareEvent::AckDone { ack, error, call } => {
                self.responses.insert(ack, (error, call));
                if error == 0 || error == NOT_LOCKED {
                    self.sessions.insert(call.session, call.span.sent);
                }
            }
            ShareEvent::ResetSent { reset, to, at } => {
                self.resets.insert(reset, Reset { to, sent: at, acked: None });
            }
            ShareEvent::ResetDone { reset, acked: true, at } => {
                self.resets.entry(reset).and_modify(|reset| reset.acked = Some(at));
            }
            ShareEvent::ResetDone { reset, .. } => {
                self.resets.remove(&reset);
            }
            ShareEvent::Loaded { broker, at, .. } => self.loads.push(Load { broker, has_state: true, at }),
            ShareEvent::Unloaded { broker, at } => self.loads.push(Load { broker, has_state: false, at }),
            ShareEvent::Unreadable { .. } | ShareEvent::Drained { .. } | ShareEvent::LastDelivery { .. } => {}
        }
    }

    /// The response to an acknowledgement, if it has this error code.
    pub fn answered(&self, ack: Option<Ack>, error: i16) -> Option<ShareCall> {
        self.responses.get(&ack?.number).filter(|(code, _)| *code == error).map(|(_, call)| *call)
    }

    /// The earliest time at which the lock times out. A late renewal proves nothing, since it also succeeds for a deleted record.
    pub fn expires(&self, lock: &Lock) -> Duration {
        let renewed = self.answered(lock.renewal, 0).filter(|call| call.span.done < lock.expires);
        lock.expires + renewed.map_or(Duration::ZERO, |call| call.span.sent - lock.call.span.sent)
    }

    /// Until when the lock was certainly live, unless its leader dropped the state. A broker may see the end of a session long before
    /// the client does.
    pub fn live_until(&self, lock: &Lock) -> Duration {
        let session = self.sessions.get(&lock.call.session).copied().unwrap_or_default();
        let acknowledged = lock.ack.map_or(Duration::MAX, |ack| ack.sent);
        self.expires(lock).min(session).min(acknowledged)
    }

    /// Whether the history has the leaders' load and unload events, which only simulated runs record.
    pub fn knows_leaders(&self) -> bool {
        !self.loads.is_empty()
    }

    /// Whether the broker is known to have kept its state in memory throughout the span.
    pub fn is_kept(&self, broker: usize, span: Span) -> bool {
        let last = self.loads.iter().rfind(|load| load.broker == broker && load.at <= span.done);
        last.is_some_and(|load| load.has_state && load.at < span.sent)
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShareCall { client, broker, span, .. } = self.call;
        let count = self.delivery.count;
        let broker = crate::broker_name(broker);
        let sent = span.sent.as_secs_f64();
        let done = span.done.as_secs_f64();
        write!(f, "delivery {count} (client {client}, from {broker}, {sent:.3} to {done:.3} s)")
    }
}
