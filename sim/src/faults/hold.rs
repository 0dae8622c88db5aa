//! Holds a message or a node until its successor has acted, so that stale input reaches the checks of epochs and terms.
//!
//! Other faults end after a time that was drawn in advance, which is seldom just after a successor's first write. A hold waits for that
//! write. It has up to three steps:
//!
//! 1. The next [`Message`] of one kind stays in the network, with all that follows it on its connection.
//! 2. Each [`Takeover`] makes a successor necessary. The first hits the node that the message depends on, or the fault's broker.
//!    Each further one hits the last successor at its first write, so that logs diverge in several epochs.
//! 3. The last successor works for `linger_ms`, and the held node returns. After the same time again, the message arrives.
//!
//! A hold consists of ordinary faults that end early, so the checks need no tolerance of their own for it. A held connection counts
//! as a cut of its link.

use std::time::{Duration, Instant};

use norn_env::clock;
use norn_env::sim::NetCtl;
use norn_env::sim::net::{ConnectionInfo, Segment};
use norn_env::task::Tasks;
use norn_log::LogId;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::injector::FaultInjector;
use super::{Direction, Fault, fail_points};

/// How long a hold waits for its message. Some messages, such as a mirror's claim, are sent only after another fault.
const MESSAGE_WAIT_MS: u64 = 9_000;
/// How long a crashed client stays down.
const CLIENT_DOWN_MS: u64 = 20;
/// How long a node resigns from all that it leads.
const RESIGNS_MS: u64 = 300;
/// The position of the API key in a request, behind its length.
const API_KEY_AT: usize = 4;

/// A kind of message. Encrypted messages cannot be recognised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// A client's request with this API key.
    Request(i16),
    /// A call to the controller whose JSON contains this text.
    ControllerCall(String),
    /// A call about the hold's topic, such as a transaction marker or a write of share state.
    TopicCall,
    /// A message from a leader of the hold's topic to a follower.
    ToFollower,
    ToLeader,
    /// All messages to the topic's followers. Leaders that resign meanwhile stay in the ISR, each with records that the others lack.
    Replication,
    /// A message of the hold's broker to a peer that is neither a call nor about a topic: mostly one of Raft.
    Raft,
}

/// A fault that lets another node, or a client's next process, take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Takeover {
    Resign,
    Pause,
    Isolate,
    Kill,
    PowerLoss,
    WriteStall,
    /// The sender of the held request crashes.
    ClientCrash,
}

/// Recognises a message among the writes of one cluster.
#[derive(Clone)]
struct Filter {
    message: Message,
    /// The node keys of the brokers and of the clients, by their indexes.
    brokers: Vec<u64>,
    clients: Vec<u64>,
    /// The key of the hold's broker.
    own: u64,
    /// The id of the hold's topic, or those of all topics if the hold is about the metadata log.
    topic_ids: Vec<[u8; 16]>,
}

impl Filter {
    fn accepts(&self, Segment { connection, side, bytes }: &Segment<'_>) -> bool {
        let [client, server] = connection.nodes;
        if !self.brokers.contains(&server) {
            return false;
        }

        let contains =
            |part: &[u8]| !part.is_empty() && bytes.windows(part.len()).any(|window| window == part);
        let names_topic = || self.topic_ids.iter().any(|id| contains(id));
        let is_of_peers = self.brokers.contains(&client) && client != server;
        // An HTTP/2 frame has a length of three bytes, and then the type DATA or HEADERS. Other frames have a length of four bytes.
        let is_call = is_of_peers && matches!(bytes, [_, _, _, 0 | 1, ..] if !is_length_prefixed(bytes));
        let is_frame = is_of_peers && is_length_prefixed(bytes);
        match (&self.message, side) {
            (Message::Request(key), 0) => {
                let has_key =
                    bytes.get(API_KEY_AT..).is_some_and(|rest| rest.starts_with(&key.to_be_bytes()));
                self.clients.contains(&client) && is_length_prefixed(bytes) && has_key
            }
            (Message::ControllerCall(text), 0) => is_call && contains(text.as_bytes()),
            (Message::TopicCall, 0) => is_call && names_topic(),
            (Message::ToFollower | Message::Replication, 0) | (Message::ToLeader, 1) => {
                is_frame && names_topic()
            }
            (Message::Raft, 0) => is_frame && client == self.own && !names_topic(),
            _ => false,
        }
    }
}

/// Whether the bytes are whole frames that each begin with their length.
fn is_length_prefixed(mut bytes: &[u8]) -> bool {
    while let Some((length, rest)) = bytes.split_first_chunk() {
        let Some(next) = rest.get(u32::from_be_bytes(*length) as usize..) else { return false };
        bytes = next;
    }
    bytes.is_empty()
}

/// A message in the network, and the index of its sender or receiver among the brokers or the clients.
struct Held {
    connection: ConnectionInfo,
    filter: Filter,
    /// The broker whose role the message depends on.
    broker: usize,
    client: Option<usize>,
    /// The fault whose effects include those of the held connection.
    cut: Fault,
}

impl FaultInjector {
    pub(super) async fn hold(&self, fault: &Fault) {
        let Fault::Hold { broker, ref log, ref message, ref takeovers, linger_ms, for_ms } = *fault else {
            return;
        };
        let log = log.as_deref();
        let Some(message) = message else {
            self.note(fault);
            return self.replace(broker, log, takeovers, linger_ms, self.after_ms(for_ms)).await;
        };

        let filter = self.filter(message, broker, log);
        let Some(held) = self.hold_next(filter, MESSAGE_WAIT_MS, for_ms).await else { return };
        self.note(fault);
        let until = self.after_ms(for_ms);
        let (holding, release) = watch::channel(());
        let injector = self.released_by(release);

        // Each task holds one further connection, of this leader or of a successor.
        let further = if *message == Message::Replication { 2 * self.brokers.len() } else { 0 };
        let mut tasks = Tasks::new();
        for _ in 0..further {
            let injector = injector.clone();
            let filter = held.filter.clone();
            tasks.spawn("fault hold", async move {
                if let Some(held) = injector.hold_next(filter, for_ms, for_ms).await {
                    injector.keep(&held).await;
                }
            });
        }

        let outdate = async {
            if takeovers.iter().all(|takeover| *takeover == Takeover::ClientCrash) {
                self.await_next_request(&held, !takeovers.is_empty(), until).await;
            } else {
                self.replace(held.broker, log, takeovers, linger_ms, until).await;
            }
            clock::sleep_until(self.after_ms(linger_ms).min(until)).await;
            drop(holding);
        };
        futures::join!(injector.keep(&held), outdate);
        while tasks.join_next().await.is_some() {}
    }

    /// Keeps a connection held until this injector's release.
    async fn keep(&self, held: &Held) {
        self.count(&held.cut);
        self.during(&held.cut, self.wait_ms(held.cut.lasts_ms())).await;
        NetCtl::current().release(held.connection.id);
    }

    fn filter(&self, message: &Message, broker: usize, log: Option<&str>) -> Filter {
        let image = self.newest().image();
        let name = log.and_then(LogId::parse_dir_name).map(|(topic, _)| topic);
        let topics = image.topics().filter(|topic| name.is_none_or(|name| *topic.name == *name));
        Filter {
            message: message.clone(),
            brokers: self.brokers.iter().map(|host| host.key).collect(),
            clients: self.clients.keys(),
            own: self.brokers[broker].key,
            topic_ids: topics.map(|topic| topic.id.0.into_bytes()).collect(),
        }
    }

    /// Holds the next message that the filter accepts within `wait_ms`.
    async fn hold_next(&self, filter: Filter, wait_ms: u64, for_ms: u64) -> Option<Held> {
        let wanted = filter.clone();
        let mut next = NetCtl::current().hold_next(move |segment| wanted.accepts(&segment));
        let connection = norn_env::select! {
            connection = &mut next => connection.ok()?,
            () = self.wait_ms(wait_ms) => return None,
        };

        let [opener, acceptor] = connection.nodes;
        let index = |key| filter.brokers.iter().position(|broker| *broker == key);
        let client = (0..self.clients.count).find(|client| self.clients.key(*client) == Some(opener));
        let acceptor = index(acceptor).expect("the filter accepts only connections to brokers");
        let cut =
            if filter.message == Message::ToLeader { Direction::FromBroker } else { Direction::ToBroker };
        let (broker, cut) = match index(opener) {
            Some(other) => (other, Fault::PeerCut { broker: acceptor, other, cut, for_ms }),
            None => (acceptor, Fault::LinkCut { broker: acceptor, client, cut, for_ms }),
        };
        Some(Held { connection, filter, broker, client, cut })
    }

    /// Waits until the sender of the held message, or its next process, sends the same kind on another connection.
    async fn await_next_request(&self, held: &Held, crashes: bool, until: Instant) {
        if crashes && let Some(client) = held.client {
            self.inject(Fault::ClientCrash { client, down_ms: CLIENT_DOWN_MS }).await;
        }

        let filter = held.filter.clone();
        let [sender, _] = held.connection.nodes;
        let (sent, is_sent) = oneshot::channel();
        let mut sent = Some(sent);
        let _watching = NetCtl::current().hold_next(move |segment| {
            let is_next = segment.connection.nodes[0] == sender && filter.accepts(&segment);
            if is_next && let Some(sent) = sent.take() {
                let _has_timed_out = sent.send(());
            }
            false
        });
        let _is_late = clock::timeout_at(until, is_sent).await;
    }

    /// Applies the first takeover to `broker`, and each further one to the last successor.
    async fn replace(
        &self,
        mut broker: usize,
        log: Option<&str>,
        takeovers: &[Takeover],
        linger_ms: u64,
        until: Instant,
    ) {
        let mut faults = Tasks::new();
        // Dropping this sender ends the faults of the last takeover.
        let mut holding = None;
        for takeover in takeovers {
            let (hold, release) = watch::channel(());
            holding = Some(hold);
            let successor = self.newest().successor_of(self.brokers[broker].key, log);
            let for_ms = until.saturating_duration_since(clock::now()).as_millis() as u64;
            for fault in self.takeover_faults(*takeover, broker, log, for_ms) {
                let injector = self.released_by(release.clone());
                faults.spawn(format!("fault {}", fault.kind()), async move { injector.inject(fault).await });
            }

            let Ok(successor) = clock::timeout_at(until, successor).await else { break };
            let Some(index) = self.brokers.iter().position(|host| host.key == successor) else { break };
            broker = index;
        }

        clock::sleep_until((clock::now() + Duration::from_millis(linger_ms)).min(until)).await;
        drop(holding);
        while faults.join_next().await.is_some() {}
    }

    fn takeover_faults(
        &self,
        takeover: Takeover,
        broker: usize,
        log: Option<&str>,
        for_ms: u64,
    ) -> Vec<Fault> {
        match takeover {
            Takeover::Resign => {
                let point = if log.is_some() { fail_points::RESIGNS } else { fail_points::STEPS_DOWN };
                vec![Fault::FailPoint {
                    broker,
                    point: point.to_owned(),
                    percent: 100,
                    count: 24,
                    delay_ms: 0,
                    for_ms: RESIGNS_MS,
                }]
            }
            Takeover::Isolate => {
                let others = (0..self.brokers.len()).filter(|other| *other != broker);
                others.map(|other| Fault::PeerCut { broker, other, cut: Direction::Both, for_ms }).collect()
            }
            Takeover::WriteStall => {
                let dirs = 0..self.brokers[broker].data_dirs().len();
                dirs.map(|dir| Fault::WriteStall { broker, dir, for_ms }).collect()
            }
            Takeover::Pause => vec![Fault::Pause { broker, for_ms }],
            Takeover::Kill => vec![Fault::Kill { broker, down_ms: for_ms }],
            Takeover::PowerLoss => vec![Fault::PowerLoss { broker, down_ms: for_ms }],
            Takeover::ClientCrash => vec![],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(message: Message, nodes: [u64; 2], side: usize, bytes: &[u8]) -> bool {
        let filter = Filter {
            message,
            brokers: vec![1, 2],
            clients: vec![7],
            own: 1,
            topic_ids: vec![*b"0123456789abcdef"],
        };
        let connection = ConnectionInfo { id: 1, nodes, ends: ["10.0.0.1:1".parse().unwrap(); 2] };
        filter.accepts(&Segment { connection, side, bytes })
    }

    #[test]
    fn a_request_is_recognised_by_its_sender_and_its_api_key() {
        let request = b"\0\0\0\x04\0\x08\0\x09";
        assert!(accepts(Message::Request(8), [7, 1], 0, request));
        assert!(!accepts(Message::Request(9), [7, 1], 0, request));
        assert!(!accepts(Message::Request(8), [7, 1], 1, request));
        assert!(!accepts(Message::Request(8), [8, 1], 0, request));
    }

    #[test]
    fn calls_and_replication_share_a_port_but_not_their_framing() {
        let call = b"\0\0\x10\0\x01\0\0\0\x030123456789abcdef";
        let append = b"\0\0\0\x100123456789abcdef";
        assert!(
            accepts(Message::TopicCall, [1, 2], 0, call) && !accepts(Message::TopicCall, [1, 2], 0, append)
        );
        assert!(
            accepts(Message::ToFollower, [1, 2], 0, append) && !accepts(Message::ToFollower, [1, 2], 0, call)
        );
        assert!(accepts(Message::ToLeader, [1, 2], 1, append) && !accepts(Message::Raft, [1, 2], 0, append));
    }
}
