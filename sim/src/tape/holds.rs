//! Adds holds to a tape. They overlap its other faults, which cause the calls and the changes that a hold waits for.

use std::ops::Range;

use kafka_protocol::messages::ApiKey::{self, *};
use norn_env::sim::Stream;

use super::subject::{Feature, Subject};
use super::{Tape, Timed};
use crate::faults::hold::{Message, Takeover};
use crate::faults::{Fault, Role};

/// The share of the clusters with faults that get holds.
const ENABLED: f64 = 0.5;
/// The mean time between the starts of two holds.
const EVERY_MS: u64 = 2_500;
/// The share of the holds that hold a message.
const WITH_MESSAGE: f64 = 0.7;
/// The probability that a held message belongs to the subject's feature, if that has messages of its own.
const OWN: f64 = 0.8;
/// The number of subjects that a hold tries until it finds one with a feature.
const SUBJECTS_TRIED: usize = 3;
/// The time that a takeover may need. Most take a broker's session, but a resignation takes hardly any.
const TAKEOVER_MS: u64 = 2_500;
/// A takeover that is listed twice is twice as likely.
const TAKEOVERS: [Takeover; 9] = {
    use Takeover::*;
    [Resign, Resign, Pause, Isolate, Isolate, Isolate, Kill, PowerLoss, WriteStall]
};

/// Returns the random stream of a world's holds, if it has any.
pub(super) fn enabled(tape: &Tape) -> Option<Stream> {
    let rng = Stream::detached(tape.seed, "tape/holds");
    let is_permitted = tape.world.brokers.len() > 1 && !tape.world.is_source();
    (is_permitted && rng.chance(ENABLED)).then_some(rng)
}

/// Adds holds that begin within `span_ms`.
pub(super) fn add(rng: &Stream, tape: &mut Tape, span_ms: Range<u64>) {
    let mut at_ms = span_ms.start + rng.below(EVERY_MS.min(span_ms.end - span_ms.start).max(1));
    while at_ms < span_ms.end {
        let subjects = (0..SUBJECTS_TRIED).map(|_| Subject::draw_unlimited(rng, tape));
        let subject = subjects.max_by_key(|subject| !own_messages(subject, tape).is_empty());
        let hold = draw(rng, tape, &subject.expect("some subjects are tried"), at_ms);
        tape.faults.push(hold);
        at_ms += rng.below(2 * EVERY_MS);
    }
}

fn draw(rng: &Stream, tape: &Tape, subject: &Subject, at_ms: u64) -> Timed {
    let is_readable = tape.world.security.tls.is_none();
    let message = (is_readable && rng.chance(WITH_MESSAGE)).then(|| draw_message(rng, tape, subject));
    let takeovers = match message {
        // The sender's timeout and retry make its request stale too.
        Some(Message::Request(_)) => rng.pick(&[vec![], vec![Takeover::ClientCrash]]).clone(),
        // A replica needs three changes to meet a leader whose last epoch it has never seen (KIP-279).
        Some(Message::Replication) => vec![Takeover::Resign; rng.range(1..5) as usize],
        _ => (0..*rng.pick(&[1, 1, 2, 3])).map(|_| *rng.pick(&TAKEOVERS)).collect::<Vec<_>>(),
    };

    let is_of_quorum = message == Some(Message::Raft) || (message.is_none() && rng.chance(0.25));
    let log = if subject.has_clients(tape) { subject.log() } else { "t0-0".to_owned() };
    let log = (!is_of_quorum).then_some(log);
    let role = log.clone().map_or(Role::Controller, Role::Leader);
    let linger_ms = *rng.pick(&[0, 5, 50, 300, 1_000]);
    let slow_takeovers = takeovers.iter().filter(|takeover| **takeover != Takeover::Resign).count();
    let for_ms = TAKEOVER_MS * slow_takeovers.max(1) as u64 + 2 * linger_ms + rng.below(TAKEOVER_MS);
    let fault = Fault::Hold { broker: 0, log, message, takeovers, linger_ms, for_ms };
    Timed { at_ms, role: Some(role), fault }
}

fn draw_message(rng: &Stream, tape: &Tape, subject: &Subject) -> Message {
    let own = own_messages(subject, tape);
    if !own.is_empty() && rng.chance(OWN) {
        return rng.pick(&own).clone();
    }

    let common = [
        request(Produce),
        Message::ToFollower,
        Message::ToLeader,
        Message::Replication,
        Message::Replication,
        Message::Raft,
        call("AlterPartition"),
        call("broker_epoch"),
        call("leader_epoch"),
    ];
    rng.pick(&common).clone()
}

/// The messages that carry the epochs of the subject's feature.
fn own_messages(subject: &Subject, tape: &Tape) -> Vec<Message> {
    let requests = |apis: &[ApiKey]| apis.iter().copied().map(request).collect::<Vec<_>>();
    let topic_calls = || vec![Message::TopicCall; 3];
    match subject.feature {
        Feature::Groups if tape.clients.groups.is_some() => {
            requests(&[OffsetCommit, OffsetCommit, Heartbeat, SyncGroup, ConsumerGroupHeartbeat])
        }
        Feature::Transactions => {
            let apis = [Produce, AddPartitionsToTxn, TxnOffsetCommit, EndTxn, EndTxn, InitProducerId];
            [requests(&apis), topic_calls()].concat()
        }
        Feature::Shares => {
            [requests(&[ShareFetch, ShareAcknowledge, ShareGroupHeartbeat]), topic_calls()].concat()
        }
        Feature::Tiers => vec![call("Tier")],
        Feature::Mirror => vec![call("ChangeMirrors")],
        _ => vec![],
    }
}

fn request(api: ApiKey) -> Message {
    Message::Request(api as i16)
}

fn call(text: &str) -> Message {
    Message::ControllerCall(text.to_owned())
}
