//! The part of `group-exclusive` for groups with per-member epochs (KIP-848). A partition gets a new owner only after the
//! previous owner has released it or was fenced.
//!
//! A member is not fenced as long as its coordinator accepts its requests. So it certainly owns a partition from the response that
//! assigns it, until it releases it or sends its last accepted request. Two such periods must not overlap.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, GroupEvent, Log, Span, TopicPartition};

/// One period in which a member owns a partition. In the coordinator's view, it begins no later than `gained.done` and ends no
/// earlier than `until`.
struct Ownership<'a> {
    client: u32,
    group: &'a str,
    tp: &'a TopicPartition,
    gained: Span,
    until: Duration,
    released: Option<Duration>,
    /// The arrival time of the last response that confirmed `until`.
    confirmed: Duration,
}

#[derive(Default)]
struct Membership<'a> {
    client: u32,
    group: &'a str,
    /// The indexes of the ownerships that the next accepted request extends.
    open: Vec<usize>,
    /// Whether an unanswered heartbeat may still arrive. A late heartbeat that omits a partition completes its revocation, as in
    /// Kafka. Ownership is then certain only for the partitions that a response assigns.
    has_strays: bool,
}

/// Reports overlapping ownerships of a partition.
/// `may_forget` says whether the coordinator may have lost its last records between two times.
pub fn check(
    log: &Log<'_>,
    ctx: &CheckContext,
    may_forget: impl Fn(Duration, Duration) -> bool,
) -> Vec<String> {
    let mut by_partition: BTreeMap<_, Vec<Ownership<'_>>> = BTreeMap::new();
    for owned in
        ownerships(log, ctx).into_iter().filter(|owned| !may_forget(owned.gained.sent, owned.confirmed))
    {
        by_partition.entry((owned.group, owned.tp)).or_default().push(owned);
    }
    let mut found = vec![];
    for ((group, tp), owners) in by_partition {
        for (at, second) in owners.iter().enumerate() {
            let overlaps =
                |first: &&Ownership<'_>| first.gained.done < second.until && second.gained.done < first.until;
            found.extend(owners[..at].iter().find(overlaps).map(|first| {
                let [since, until, next] = [first.gained.done, first.until, second.gained.done].map(|at| at.as_secs_f64());
                format!(
                    "group {group}: {tp} has two owners: client {} got it at {next:.3} s, and client {} had it from \
                     {since:.3} s to {until:.3} s without being fenced",
                    second.client, first.client
                )
            }));
        }
    }
    found
}

/// Returns all ownerships of partitions, ordered by start time.
fn ownerships<'a>(log: &Log<'a>, ctx: &CheckContext) -> Vec<Ownership<'a>> {
    let mut all = Vec::<Ownership<'a>>::new();
    let mut memberships = BTreeMap::<u64, Membership<'a>>::new();
    for event in log.events {
        let Event::Group(event) = event else { continue };
        match event {
            GroupEvent::Began { membership, client, group } => {
                memberships
                    .insert(*membership, Membership { client: *client, group, ..Membership::default() });
            }
            GroupEvent::Accepted { membership, assigned, broker, span } => {
                // An isolated coordinator may have a successor that it does not know of.
                let informed = ctx.informed_until(*broker, *span);
                let membership = memberships.entry(*membership).or_default();
                membership.accepted(&mut all, assigned.as_deref(), informed, *span);
            }
            GroupEvent::Released { membership, partitions, at } => {
                for index in &memberships.entry(*membership).or_default().open {
                    if partitions.contains(all[*index].tp) {
                        all[*index].released.get_or_insert(*at);
                    }
                }
            }
            GroupEvent::Unanswered { membership } => {
                memberships.entry(*membership).or_default().has_strays = true
            }
            GroupEvent::Described { .. } => {}
        }
    }
    all
}

impl<'a> Membership<'a> {
    /// Notes that the client was still a member at the time `informed`.
    fn accepted(
        &mut self,
        all: &mut Vec<Ownership<'a>>,
        assigned: Option<&'a [TopicPartition]>,
        informed: Duration,
        span: Span,
    ) {
        let assigned = assigned.unwrap_or_default();
        let has_strays = self.has_strays;
        self.open.retain(|index| {
            let owned = &mut all[*index];
            if !has_strays || (owned.released.is_none() && assigned.contains(owned.tp)) {
                let released = owned.released.unwrap_or(Duration::MAX);
                let certain_until = informed.min(released);
                owned.until = owned.until.max(certain_until);
                owned.confirmed = span.done;
            }
            owned.released.is_none()
        });
        for tp in assigned {
            if self.open.iter().all(|index| all[*index].tp != tp) {
                self.open.push(all.len());
                let Self { client, group, .. } = *self;
                let until = informed;
                let confirmed = span.done;
                all.push(Ownership { client, group, tp, gained: span, until, released: None, confirmed });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn accepted(membership: u64, assigned: Option<Vec<TopicPartition>>, at: u64) -> GroupEvent {
        GroupEvent::Accepted { membership, assigned, broker: membership as usize, span: span(at, at + 1) }
    }

    fn released(at: u64) -> GroupEvent {
        GroupEvent::Released { membership: 1, partitions: vec![tp()], at: secs(at) }
    }

    /// Member 1 gets the partition at second 2, is told to revoke it at 5, and member 2 gets it between 10 and 11.
    fn verdict(ctx: &CheckContext, before: &[GroupEvent], after: &[GroupEvent]) -> usize {
        let began =
            |membership| GroupEvent::Began { membership, client: membership as u32, group: "g".into() };
        let first = [began(1), began(2), accepted(1, Some(vec![tp()]), 1), accepted(1, Some(vec![]), 4)];
        let events = [&first[..], before, &[accepted(2, Some(vec![tp()]), 10)], after].concat();
        let events: Vec<_> = events.into_iter().map(Event::Group).collect();
        check(&Log::new(&events), ctx, |from, to| ctx.lost_between(from, to)).len()
    }

    #[test]
    fn the_first_owner_has_released_the_partition_or_was_fenced() {
        assert_eq!(verdict(&ctx(), &[released(8)], &[accepted(1, None, 12)]), 0);
        assert_eq!(verdict(&ctx(), &[accepted(1, None, 9)], &[released(13)]), 0);
        assert_eq!(verdict(&ctx(), &[], &[accepted(1, None, 12)]), 1);
        assert_eq!(verdict(&ctx(), &[], &[released(12), accepted(1, None, 13)]), 1);
    }

    #[test]
    fn a_partition_that_returns_is_owned_anew() {
        let returns = |at| [accepted(2, None, 14), accepted(1, Some(vec![tp()]), at)];
        assert_eq!([12, 15].map(|at| verdict(&ctx(), &[released(8)], &returns(at))), [1, 0]);
    }

    #[test]
    fn a_late_heartbeat_may_end_a_revocation_but_no_assignment() {
        let stray = [GroupEvent::Unanswered { membership: 1 }];
        assert_eq!(verdict(&ctx(), &stray, &[accepted(1, None, 12)]), 0);
        assert_eq!(verdict(&ctx(), &stray, &[accepted(1, Some(vec![tp()]), 12)]), 1);
    }

    #[test]
    fn a_coordinator_that_is_isolated_or_has_lost_records_may_not_know_of_the_fencing() {
        let found = |ctx: CheckContext| verdict(&ctx, &[], &[accepted(1, None, 12)]);
        let isolations = |broker| vec![(broker, secs(6)..=secs(20))];
        let isolated = |broker| CheckContext { isolations: isolations(broker), ..CheckContext::default() };
        assert_eq!([1, 3].map(isolated).map(found), [0, 1]);
        assert_eq!([12, 14].map(power_loss).map(found), [0, 1]);
    }
}
