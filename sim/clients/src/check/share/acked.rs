//! `share-acked`: no record is acquired again after its acceptance or rejection was confirmed, even if the leader or the
//! coordinator changes.
//!
//! Only an offset reset makes such records available again. A deposed leader is no exception: it delivers under a lease, and its
//! successor waits for that lease to expire.

use super::history::{self, Lock, ShareHistory};
use crate::check::{AckType, CheckContext, Log, OFFSETS_TOPIC, ShareCall, TopicPartition};

pub(super) const STATE_TOPIC: &str = "__share_group_state";

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for (partition, history) in history::collect(log) {
        let mut locks = history.locks.values().flatten();
        let problem = locks.find_map(|first| returned(log, ctx, &partition.tp, &history, first));
        if let Some(problem) = problem {
            found.push(format!("{partition}: {problem}"));
        }
    }
    found
}

/// Describes an unexplained acquisition of a record after the acceptance or rejection of `first` was confirmed.
fn returned(
    log: &Log<'_>,
    ctx: &CheckContext,
    tp: &TopicPartition,
    history: &ShareHistory<'_>,
    first: &Lock,
) -> Option<String> {
    let kind = first.ack.map(|ack| ack.kind).filter(|kind| *kind != AckType::Release)?;
    let offset = first.delivery.offset;
    let response = history.answered(first.ack, 0)?;
    let later = history.locks[&offset].iter().find(|again| {
        again.call.span.sent > response.span.done
            && !may_be_reset(log, ctx, history, response, again)
            && !may_be_lost(log, ctx, tp, first, again)
    })?;
    let at = response.span.done.as_secs_f64();
    Some(format!("offset {offset}: {kind:?} of {first} was confirmed at {at:.3} s, but {later} followed"))
}

fn may_be_reset(
    log: &Log<'_>,
    ctx: &CheckContext,
    history: &ShareHistory<'_>,
    response: ShareCall,
    again: &Lock,
) -> bool {
    let until = again.call.span.done;
    history.resets.values().filter(|reset| reset.to <= again.delivery.offset && reset.sent <= until).any(
        |reset| {
            // A group that loses the record of a completed deletion repeats the deletion.
            let is_repeated = log.topic_may_lose(ctx, OFFSETS_TOPIC, reset.sent, until);
            is_repeated || reset.acked.is_none_or(|acked| acked >= response.span.sent)
        },
    )
}

/// Whether a loss explains the second acquisition. After a loss, another record may reuse the offset, or the share state may be
/// gone.
fn may_be_lost(log: &Log<'_>, ctx: &CheckContext, tp: &TopicPartition, first: &Lock, again: &Lock) -> bool {
    // In a cluster, replicas lose different records, and the next leader drops the state of all records that it lacks.
    let is_same_record =
        ctx.single_broker && first.delivery.epoch.is_some() && first.delivery.epoch == again.delivery.epoch;
    let from = first.call.span.sent;
    let to = again.call.span.done;
    ((!is_same_record || log.was_deleted(tp)) && log.lost_from(ctx, tp, from, to).is_some())
        || ctx.has_given_up(STATE_TOPIC, from)
}

#[cfg(test)]
mod tests {
    use super::super::event::ShareEvent;
    use super::super::testing::*;
    use super::*;
    use crate::check::Trim;
    use crate::check::testing::{ctx, power_loss, topic};

    /// Offset 5 is acknowledged at second 3, with this answer, and acquired again at second 20.
    fn returns(kind: AckType, error: i16) -> Vec<ShareEvent> {
        let acquired = |session, at| fetched(session, &[(5, 1)], at);
        vec![acquired(1, 1), ack_sent(1, &[5], kind, 3), ack_done(1, error, 3), acquired(2, 20)]
    }

    fn problems(ctx: &CheckContext, events: &[ShareEvent]) -> usize {
        verdict(check, &[topic(true, Trim::Never)], ctx, events)
    }

    #[test]
    fn only_a_released_or_unconfirmed_record_returns() {
        let kinds = [AckType::Accept, AckType::Reject, AckType::Gap, AckType::Release];
        assert_eq!(kinds.map(|kind| problems(&ctx(), &returns(kind, 0))), [1, 1, 1, 0]);
        assert_eq!(problems(&ctx(), &returns(AckType::Accept, 7)), 0);
    }

    #[test]
    fn a_reset_in_between_explains_the_offsets_from_its_own_on() {
        let with =
            |to, acked, at| problems(&ctx(), &[reset(to, acked, at), returns(AckType::Accept, 0)].concat());
        assert_eq!([with(5, Some(true), 10), with(5, None, 2)], [0, 0]);
        assert_eq!([with(6, Some(true), 10), with(5, Some(false), 10), with(5, Some(true), 2)], [1, 1, 1]);
    }

    #[test]
    fn a_power_loss_explains_only_another_record_of_an_async_topic() {
        let found = |sync, epoch| {
            let mut events = returns(AckType::Accept, 0);
            let Some(ShareEvent::Fetched { deliveries, .. }) = events.last_mut() else { unreachable!() };
            deliveries[0].epoch = Some(epoch);
            verdict(check, &[topic(sync, Trim::Never)], &power_loss(10), &events)
        };
        assert_eq!([found(false, 1), found(false, 0), found(true, 1)], [0, 1, 1]);
    }
}
