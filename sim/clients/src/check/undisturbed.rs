//! `undisturbed`: a well-behaved client gets no error, loses no connection, and stays in its group without a rebalance, unless a
//! fault or another client explains it.
//!
//! Clients retry, reconnect and rejoin, so no other check would notice a broker that constantly forces them to.
//!
//! # Not covered
//!
//! - Admin clients, Metadata requests, and a cluster's producers without idempotence are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::ResponseError;

use super::context::CheckContext;
use super::degradations::{OUTAGE, Route, Subject};
use super::event::{Event, MemberStep, Span};
use super::log::Log;
use super::lost_assignments;
use super::rewinds::Rewinds;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let Some(idle_max) = ctx.idle_max() else { return vec![] };
    let mut groups: BTreeMap<&str, Group> = BTreeMap::new();
    // When each stream of an idempotent producer began.
    let mut streams = BTreeMap::new();
    let mut rewinds = Rewinds::default();
    let mut found = vec![];
    for (index, event) in log.events.iter().enumerate() {
        let unexplained = match event {
            // A follower returns this error instead of OFFSET_OUT_OF_RANGE.
            Event::Errored { what, error, .. }
                if *error == ResponseError::OffsetNotAvailable.code() && what.starts_with("Fetch") =>
            {
                None
            }
            Event::Errored { client, what, error, span, route } => {
                let lacks_fault = meanings(what, *error)
                    .all(|error| is_error_unexplained(ctx, *client, route, error, *span));
                let is_unexplained = lacks_fault && !rewinds.tolerate(log, ctx, event);
                is_unexplained.then(|| (*client, span.done, format!("got {} for {what}", name(*error))))
            }
            Event::Disconnected { client, broker, sent_unanswered, awaited, span } => {
                let is_idle = span.done - span.sent + ctx.latency_max(span.sent) >= idle_max;
                // A broker can report an error for acks=0 only by disconnecting, and such a producer does not track leader
                // changes.
                let is_error = *sent_unanswered && !ctx.single_broker;
                // A single broker rejects such records while their partition is offline. The event does not say which partition.
                let needs =
                    if *sent_unanswered && !is_error { written_by(log, *client, *span) } else { vec![] };
                let route = Route { broker: Some(*broker), needs };
                // A response cannot get an error code once its sending has begun, so a broker ends one whose records have changed.
                let response = Route { broker: Some(*broker), needs: awaited.clone() };
                let is_refused = is_error || ctx.may_read_flip(&response, *span);
                let is_unexplained = !is_idle && !is_refused && !ctx.may_fail(Some(*client), &route, *span);
                is_unexplained.then(|| {
                    (*client, span.done, format!("lost its connection to {}", crate::broker_name(*broker)))
                })
            }
            Event::Produced { first, at, .. } => {
                streams.entry((first.client, first.stream)).or_insert(*at);
                None
            }
            Event::SequenceRejected { tp, first, error, at, .. } => {
                let sent = streams.get(&(first.client, first.stream)).copied().unwrap_or_default();
                let route = Route::new(None, Subject::Partition(tp.topic.to_string(), tp.partition));
                let is_unexplained = !ctx.may_fail(None, &route, Span { sent, done: *at });
                is_unexplained.then(|| (first.client, *at, format!("got {error} for its next batch to {tp}")))
            }
            Event::Member { .. } if lost_assignments::tolerate(log, ctx, index) => None,
            Event::Member { client, group, generation, step, span } => {
                let route = Route::new(None, Subject::Group(group.to_string()));
                // A fault that affects another client may delay a join.
                let is_disturbed = |span| ctx.may_fail(None, &route, span);
                let what =
                    groups.entry(group).or_default().step(is_disturbed, *client, *generation, *step, *span);
                what.map(|what| (*client, span.done, format!("{what} in generation {generation} of {group}")))
            }
            _ => None,
        };
        rewinds.note(event);
        found.extend(unexplained.map(|(client, at, what)| {
            format!(
                "client {client} {what} at {:.3} s, and no fault or other client explains it",
                at.as_secs_f64()
            )
        }));
    }
    found
}

fn name(error: i16) -> String {
    ResponseError::try_from_code(error).map_or_else(|| format!("error {error}"), |error| format!("{error:?}"))
}

/// Returns the errors that `error` may represent in the response to the request `what`. Versions without KAFKA_STORAGE_ERROR
/// return NOT_LEADER_OR_FOLLOWER instead.
fn meanings(what: &str, error: i16) -> impl Iterator<Item = i16> + use<> {
    let lacks_storage_error = matches!(
        what.split_once(" v"),
        Some(
            ("Produce", "0" | "1" | "2" | "3")
                | ("Fetch", "0" | "1" | "2" | "3" | "4" | "5")
                | ("ListOffsets", "0")
        )
    );
    let is_ambiguous = lacks_storage_error && error == ResponseError::NotLeaderOrFollower.code();
    std::iter::once(error).chain(is_ambiguous.then(|| ResponseError::KafkaStorageError.code()))
}

fn is_error_unexplained(ctx: &CheckContext, client: u32, route: &Route, error: i16, span: Span) -> bool {
    use ResponseError as E;
    let was_affected = || ctx.delay(Some(client), route, Span { sent: Duration::ZERO, ..span }) == OUTAGE;
    let may_be_late = match ResponseError::try_from_code(error) {
        // These errors are normal protocol steps, or the checkers `order` and `latency` cover them.
        Some(E::MemberIdRequired | E::DuplicateSequenceNumber | E::OffsetOutOfRange | E::RequestTimedOut) => {
            return false;
        }
        // These errors follow the rejection of an earlier batch. `Event::SequenceRejected` records the other cases.
        Some(E::OutOfOrderSequenceNumber | E::InvalidProducerEpoch | E::UnknownProducerId) => return false,
        // These errors are checked through `Event::Member`.
        Some(E::RebalanceInProgress | E::IllegalGeneration | E::UnknownMemberId | E::FencedInstanceId) => {
            return false;
        }
        Some(E::FencedMemberEpoch | E::StaleMemberEpoch | E::GroupIdNotFound) => return false,
        // A static member may stop without leaving its group.
        Some(E::UnreleasedInstanceId) => return false,
        // A client learns of a new leader only when it next uses the former one.
        Some(E::NotLeaderOrFollower | E::NotCoordinator) => !ctx.has_led(route, span),
        Some(E::FencedLeaderEpoch) => true,
        // A group keeps dead members until their sessions time out, and a new coordinator knows only one protocol per member.
        Some(E::GroupMaxSizeReached | E::InconsistentGroupProtocol) => true,
        // A fetch session ends only after its connection is lost, which `Event::Disconnected` records.
        Some(E::FetchSessionIdNotFound) => return false,
        // A client keeps the id of a deleted topic until it next uses it.
        Some(E::UnknownTopicId) => was_affected(),
        Some(E::KafkaStorageError) if ctx.store_may_fail(route, span) => return false,
        Some(E::KafkaStorageError | E::CorruptMessage) if ctx.may_read_flip(route, span) => return false,
        _ => false,
    };
    !((may_be_late && ctx.had_fault(span.done)) || ctx.may_fail(Some(client), route, span))
}

/// What the members of a group have seen so far.
#[derive(Default)]
struct Group {
    /// The newest generation whose group leader received the member list, and the number of members.
    size: Option<(i32, usize)>,
    /// The last renewal of each client's session.
    renewals: BTreeMap<u32, Renewal>,
    /// When the last join or leave of each client ended; `Duration::MAX` while it is in progress.
    changes: BTreeMap<u32, Duration>,
}

#[derive(Clone, Copy)]
struct Renewal {
    generation: i32,
    sent: Duration,
    session: Duration,
    rebalance: Duration,
}

impl Group {
    /// Returns what happened to the client, if nothing explains it.
    fn step(
        &mut self,
        is_disturbed: impl Fn(Span) -> bool,
        client: u32,
        generation: i32,
        step: MemberStep,
        span: Span,
    ) -> Option<String> {
        let last = self.renewals.get(&client).copied();
        let undisturbed = || last.filter(|last| !is_disturbed(Span { sent: last.sent, done: span.done }));
        match step {
            MemberStep::ChangeBegan => {
                self.renewals.remove(&client);
                self.changes.insert(client, Duration::MAX);
            }
            MemberStep::ChangeEnded => {
                self.changes.insert(client, span.done);
            }
            MemberStep::Leads { members } => self.size = Some((generation, members)),
            MemberStep::Renewed { session, rebalance } => {
                self.renewals.insert(client, Renewal { generation, sent: span.sent, session, rebalance });
            }
            MemberStep::Rebalancing => {
                let last = undisturbed()?;
                let alive = self.renewals.values().filter(|renewal| {
                    renewal.generation == generation && span.done < renewal.sent + renewal.session
                });
                let is_complete = self.size == Some((generation, alive.count()));
                let is_requested = self.changes.values().any(|ended| *ended >= last.sent);
                return (is_complete && !is_requested).then(|| "was told of a rebalance".to_owned());
            }
            MemberStep::Evicted { error } => {
                let last = undisturbed()?;
                self.renewals.remove(&client);
                // A rebalance may have begun right after the renewal, and have ended without this member.
                let was_in_time = span.done < last.sent + last.session.min(last.rebalance);
                return was_in_time.then(|| format!("was evicted with {}", name(error)));
            }
        }
        None
    }
}

/// Returns the subjects that the client's Produce requests depended on up to the end of the span. Returns the whole cluster if
/// the history has no such request.
fn written_by(log: &Log<'_>, client: u32, span: Span) -> Vec<Subject> {
    let mut partitions = BTreeSet::new();
    for event in log.events {
        match event {
            Event::Produced { tp, first, at, .. } if first.client == client && *at <= span.done => {
                partitions.insert(tp);
            }
            _ => {}
        }
    }
    if partitions.is_empty() {
        return vec![Subject::Cluster];
    }
    let subjects = partitions.into_iter().map(|tp| Subject::Partition(tp.topic.to_string(), tp.partition));
    subjects.chain([Subject::Metadata]).collect()
}

#[cfg(test)]
mod tests {
    use super::super::context::{Causes, FaultSpan};
    use super::super::degradations::{Degradations, DelayHistory};
    use super::super::testing::*;
    use super::*;

    /// Checks the events of a cluster whose fault, if any, is felt from second 10 to 12. Connections may be idle for 30 s.
    fn verdict(fault: Option<Option<u32>>, events: &[Event]) -> usize {
        let spans: Vec<_> =
            fault.map(|client| FaultSpan { client, span: secs(10)..=secs(12) }).into_iter().collect();
        let causes =
            Causes { spans, first_fault: fault.map(|_| secs(10)), lasting_since: None, idle_max: secs(30) };
        check(&Log::new(events), &CheckContext { causes: Some(causes), ..CheckContext::default() }).len()
    }

    fn errored(error: ResponseError, at: u64) -> [Event; 1] {
        [Event::Errored {
            client: 1,
            what: "Produce v9".to_owned(),
            error: error.code(),
            span: span(at, at + 1),
            route: Route::default(),
        }]
    }

    fn disconnected(sent_unanswered: bool, awaited: Vec<Subject>, span: Span) -> [Event; 1] {
        [Event::Disconnected { client: 1, broker: 0, sent_unanswered, awaited, span }]
    }

    #[test]
    fn an_error_needs_a_fault_that_the_client_feels() {
        let found = |fault, at| verdict(fault, &errored(ResponseError::NotEnoughReplicas, at));
        assert_eq!([8, 9, 12, 13].map(|at| found(Some(None), at)), [1, 0, 0, 1]);
        assert_eq!([None, Some(Some(1)), Some(Some(2))].map(|fault| found(fault, 11)), [1, 0, 1]);
    }

    #[test]
    fn a_storage_error_ends_with_its_fault() {
        let found = |at| verdict(Some(None), &errored(ResponseError::KafkaStorageError, at));
        assert_eq!([11, 50].map(found), [0, 1]);
    }

    #[test]
    fn a_client_may_meet_a_former_leader_long_after_a_fault() {
        let found = |at| verdict(Some(None), &errored(ResponseError::NotLeaderOrFollower, at));
        assert_eq!([5, 50].map(found), [1, 0]);
    }

    #[test]
    fn a_connection_ends_by_a_fault_or_when_it_is_idle() {
        let found = |sent_unanswered, answered, at| {
            verdict(Some(None), &disconnected(sent_unanswered, vec![], span(answered, at)))
        };
        assert_eq!([(9, 20), (20, 21), (20, 50)].map(|(answered, at)| found(false, answered, at)), [0, 1, 0]);
        assert_eq!(found(true, 20, 21), 0);
    }

    #[test]
    fn a_flipped_bit_ends_only_a_connection_whose_next_response_may_contain_it() {
        let causes = Causes { spans: vec![], first_fault: None, lasting_since: None, idle_max: secs(30) };
        let ctx = CheckContext { causes: Some(causes), ..flipped(10..=12) };
        let found = |awaited| check(&Log::new(&disconnected(false, awaited, span(6, 6))), &ctx).len();
        let fetch = |offset| vec![Subject::Record("t".to_owned(), 0, offset)];
        assert_eq!([fetch(12), fetch(13), vec![]].map(found), [0, 1, 1]);
    }

    #[test]
    fn the_outage_of_a_partition_ends_only_connections_with_unacknowledged_records() {
        let delay_history = DelayHistory { delays: vec![(secs(10)..=secs(12), OUTAGE)], leaders: vec![] };
        let delay_histories = vec![(Subject::Partition("t".to_owned(), 0), delay_history)];
        let spans = vec![FaultSpan { client: None, span: secs(0)..=secs(30) }];
        let ctx = CheckContext {
            single_broker: true,
            causes: Some(Causes { spans, first_fault: None, lasting_since: None, idle_max: secs(30) }),
            degradations: Some(Degradations { delay_histories, offsets_partitions: 1 }),
            ..CheckContext::default()
        };
        let found = |sent_unanswered, at| {
            let events = disconnected(sent_unanswered, vec![], span(at, at));
            check(&Log::new(&events), &ctx).len()
        };
        assert_eq!([found(true, 11), found(false, 11), found(true, 20)], [0, 1, 1]);
    }

    #[test]
    fn a_sequence_is_rejected_only_after_a_fault_in_its_stream() {
        let rejected = |at| Event::SequenceRejected {
            tp: tp(),
            first: content(3),
            error: "error 45".into(),
            at: secs(at),
            by: None,
        };
        assert_eq!([9, 20].map(|at| verdict(Some(None), &[produced(0, 3), rejected(at)])), [1, 0]);
    }

    fn member(client: u32, step: MemberStep, at: u64) -> Event {
        Event::Member { client, group: "g".into(), generation: 1, step, span: span(at, at) }
    }

    /// Client 1 renews its session of 6 s at second 20, and client 2 at `other`.
    fn group_then(other: u64, last: &[Event]) -> usize {
        let renewed = MemberStep::Renewed { session: secs(6), rebalance: secs(4) };
        let first = [
            member(1, MemberStep::Leads { members: 2 }, 13),
            member(2, renewed, other),
            member(1, renewed, 20),
        ];
        verdict(Some(None), &[&first, last].concat())
    }

    #[test]
    fn a_member_is_evicted_only_if_it_is_late() {
        let found = |at| group_then(19, &[member(1, MemberStep::Evicted { error: 25 }, at)]);
        assert_eq!([23, 24].map(found), [1, 0]);
    }

    #[test]
    fn a_rebalance_needs_a_member_that_joins_or_leaves_or_is_silent() {
        let told = || member(1, MemberStep::Rebalancing, 22);
        assert_eq!([19, 15].map(|other| group_then(other, &[told()])), [1, 0]);
        assert_eq!(group_then(19, &[member(3, MemberStep::ChangeBegan, 21), told()]), 0);
        assert_eq!(
            [19, 21].map(|at| group_then(19, &[member(3, MemberStep::ChangeEnded, at), told()])),
            [1, 0]
        );
    }
}
