//! Tolerates STALE_MEMBER_EPOCH after a coordinator has lost an assignment.
//!
//! A member may commit a partition with the epoch in which it was assigned (KIP-1251). A coordinator that has lost the
//! assignment's record repeats the assignment, perhaps in a later epoch, and then rejects such a commit. The member cannot know
//! this. The rejection can come long after the loss, so `undisturbed` would find no fault to explain it.

use kafka_protocol::ResponseError;

use super::{CheckContext, Event, GroupEvent, Log, MemberStep, OFFSETS_TOPIC, Span, TopicPartition};

/// Whether the event with this index is such a rejection.
pub(super) fn tolerate(log: &Log<'_>, ctx: &CheckContext, index: usize) -> bool {
    let Event::Member { client, group, step, span, .. } = &log.events[index] else { return false };
    let stale = MemberStep::Evicted { error: ResponseError::StaleMemberEpoch.code() };
    if *step != stale {
        return false;
    }

    let earlier = &log.events[..index];
    earlier.iter().any(|event| match event {
        Event::CommitSent { group: of, tp, generation, at, .. } if of == group && *at == span.sent => {
            let period = unnoticed_period(earlier, *client, tp, *generation);
            period.is_some_and(|period| log.topic_may_lose(ctx, OFFSETS_TOPIC, period.sent, period.done))
        }
        _ => false,
    })
}

/// The time from the first assignment of the partition in this epoch until the next epoch of the client's last membership. If the
/// coordinator loses the assignment later, it also loses that next epoch, and fences the member.
fn unnoticed_period(events: &[Event], client: u32, tp: &TopicPartition, epoch: i32) -> Option<Span> {
    let began = events.iter().rposition(
        |event| matches!(event, Event::Group(GroupEvent::Began { client: of, .. }) if *of == client),
    )?;
    let mut last_assignment = None;
    let mut gained = None;
    for event in &events[began..] {
        match event {
            Event::Group(GroupEvent::Accepted { assigned: Some(assigned), span, .. }) => {
                last_assignment = assigned.contains(tp).then_some(*span);
            }
            Event::Member { client: of, generation, step: MemberStep::Renewed { .. }, span, .. }
                if *of == client =>
            {
                if *generation > epoch {
                    return gained.map(|sent| Span { sent, done: span.done });
                }
                if *generation == epoch && last_assignment == Some(*span) {
                    gained.get_or_insert(span.sent);
                }
            }
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use kafka_protocol::ResponseError::{StaleMemberEpoch, UnknownMemberId};

    use super::super::testing::*;
    use super::super::undisturbed;
    use super::*;

    fn member(generation: i32, step: MemberStep, at: u64) -> Event {
        Event::Member { client: 1, group: "g".into(), generation, step, span: span(at, at) }
    }

    /// A member has epoch 5 from second 1, the partition from 3, and epoch 6 from 14. At 21 its commit with `generation` is refused.
    fn verdict(sync: bool, loss_at: u64, generation: i32, error: ResponseError) -> usize {
        let began = GroupEvent::Began { membership: 1, client: 1, group: "g".into() };
        let mut events = vec![offsets_topic(sync), Event::Group(began)];
        for (epoch, at) in [(5, 1), (5, 3), (6, 14), (6, 20)] {
            let assigned = (at >= 3).then(|| vec![tp()]);
            let accepted = GroupEvent::Accepted { membership: 1, assigned, broker: 0, span: span(at, at) };
            events.push(Event::Group(accepted));
            events.push(member(epoch, MemberStep::Renewed { session: secs(6), rebalance: secs(4) }, at));
        }

        let at = secs(21);
        events.push(Event::CommitSent { commit: 2, group: "g".into(), tp: tp(), offset: 0, generation, at });
        events.push(member(6, MemberStep::Evicted { error: error.code() }, 21));
        undisturbed::check(&Log::new(&events), &with_faults(&[], power_loss(loss_at))).len()
    }

    #[test]
    fn the_loss_lies_between_the_assignment_and_the_next_epoch() {
        assert_eq!([2, 4, 13, 15].map(|at| verdict(false, at, 5, StaleMemberEpoch)), [1, 0, 0, 1]);
    }

    #[test]
    fn a_loss_explains_no_synced_assignment_no_current_epoch_and_no_other_error() {
        assert_eq!(verdict(true, 4, 5, StaleMemberEpoch), 1);
        assert_eq!([4, 15].map(|at| verdict(false, at, 6, StaleMemberEpoch)), [1, 1]);
        assert_eq!(verdict(false, 4, 5, UnknownMemberId), 1);
    }
}
