//! `offset-commit-durable`: an acknowledged commit is neither lost nor replaced by an earlier one. A commit without a response
//! may take effect at any time, or never. Once an OffsetFetch has returned that commit, the offset that it replaced must not
//! reappear.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, OFFSETS_TOPIC, TopicPartition};

/// The offset that represents a deletion. OffsetFetch also returns it if nothing is committed.
const DELETED: i64 = -1;

/// The commits of one group for one partition. Each writer commits rising offsets, and none after a deletion.
#[derive(Default)]
struct Slot {
    /// The acknowledged commits, in the order of their acknowledgements.
    acked: Vec<Acked>,
    /// When each offset was first sent.
    sent: BTreeMap<i64, Duration>,
    /// When the last commit of each offset got its response.
    answered: BTreeMap<i64, Duration>,
    /// The fetches, in the order of their responses.
    fetched: Vec<Fetched>,
    /// Offsets of commits without a response, which may take effect later.
    open: BTreeMap<u64, i64>,
}

/// An acknowledged commit.
#[derive(Clone, Copy)]
struct Acked {
    at: Duration,
    sent: Duration,
    offset: i64,
    /// The index of the commit with the largest offset, among the commits up to this one.
    most: usize,
}

/// The result of an OffsetFetch.
struct Fetched {
    /// The responding coordinator knew all commits up to this time.
    informed: Duration,
    done: Duration,
    offset: i64,
}

impl Slot {
    fn ack(&mut self, at: Duration, sent: Duration, offset: i64) {
        let here = self.acked.len();
        let before = self.acked.last().map(|last| last.most);
        let most = before.filter(|most| self.acked[*most].offset > offset).unwrap_or(here);
        self.acked.push(Acked { at, sent, offset, most });
    }

    /// Returns why a coordinator that knows all commits up to `informed` must not return this offset, or `None` if it may.
    fn contradiction(
        &self,
        offset: i64,
        informed: Duration,
        kept: Option<impl Fn(&Acked) -> bool>,
    ) -> Option<String> {
        if offset != DELETED && !self.sent.contains_key(&offset) {
            return Some("no client committed the offset".to_owned());
        }
        if (offset == DELETED && self.sent.contains_key(&DELETED))
            || self.open.values().any(|open| *open == offset)
        {
            return None;
        }

        let deletion = self.acked.last().filter(|last| last.offset == DELETED && last.at <= informed);
        if let Some(Acked { at, .. }) = deletion.filter(|last| kept.as_ref().is_none_or(|kept| kept(last))) {
            return Some(format!("the offset's deletion was acked at {:.3} s", at.as_secs_f64()));
        }
        let most = self.most_by(informed, kept).filter(|most| offset < most.offset)?;
        Some(format!("commit of {} was acked at {:.3} s", most.offset, most.at.as_secs_f64()))
    }

    /// Reports an offset that reappears: all commits of this offset had completed, and an earlier fetch had then found another
    /// offset. `is_lost` says whether a commit that was sent at a given time may have been lost since.
    fn comeback(&self, fetch: &Fetched, is_lost: impl Fn(Duration) -> bool) -> Option<String> {
        let before =
            self.fetched[..self.fetched.partition_point(|other| other.done <= fetch.informed)].last()?;
        let may_be_later = self.open.values().any(|open| *open == fetch.offset)
            || self.answered.get(&fetch.offset).is_some_and(|at| *at >= before.informed);
        let is_back =
            before.offset != fetch.offset && !may_be_later && !is_lost(*self.sent.get(&before.offset)?);
        is_back.then(|| format!("a fetch found {} at {:.3} s", before.offset, before.done.as_secs_f64()))
    }

    /// The largest offset acknowledged until `requested`, among the commits that `kept` accepts.
    fn most_by(&self, requested: Duration, kept: Option<impl Fn(&Acked) -> bool>) -> Option<Acked> {
        let by_then = &self.acked[..self.acked.partition_point(|acked| acked.at <= requested)];
        match kept {
            None => by_then.last().map(|last| self.acked[last.most]),
            Some(kept) => {
                by_then.iter().filter(|acked| kept(acked)).max_by_key(|acked| acked.offset).copied()
            }
        }
    }
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let may_lose = |from, to| log.topic_may_lose(ctx, OFFSETS_TOPIC, from, to);
    let sync = !may_lose(Duration::ZERO, Duration::MAX);
    let mut slots: BTreeMap<(&str, &TopicPartition), Slot> = BTreeMap::new();
    let mut sent = BTreeMap::new();
    for event in log.events {
        match event {
            Event::CommitSent { commit, group, tp, offset, at, .. } => {
                sent.insert(*commit, (group, tp, *offset, *at));
                let slot = slots.entry((group, tp)).or_default();
                slot.sent.entry(*offset).or_insert(*at);
                slot.open.insert(*commit, *offset);
            }
            Event::CommitDone { commit, acked, at } => {
                let Some((group, tp, offset, sent)) = sent.remove(commit) else { continue };
                let slot = slots.entry((group, tp)).or_default();
                slot.open.remove(commit);
                slot.answered.insert(offset, *at);
                if *acked {
                    slot.ack(*at, sent, offset);
                }
            }
            Event::Committed { group, tp, offset, broker, span } => {
                let slot = slots.entry((group, tp)).or_default();
                // An isolated coordinator may have a successor that it does not know of, as in Kafka.
                let informed = ctx.informed_until(*broker, *span);
                let kept = |acked: &Acked| !may_lose(acked.sent, span.done);
                let fetch = Fetched { informed, done: span.done, offset: *offset };
                let why = slot.contradiction(*offset, informed, (!sync).then_some(kept));
                let why = why.or_else(|| slot.comeback(&fetch, |sent| !sync && may_lose(sent, span.done)));
                slot.fetched.push(fetch);
                let Some(why) = why else { continue };
                let at = span.sent.as_secs_f64();
                found.push(format!(
                    "group {group}, {tp}: {why}, but a fetch sent at {at:.3} s found {offset}"
                ));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn sent(commit: u64, offset: i64, at: u64) -> Event {
        Event::CommitSent { commit, group: "g".into(), tp: tp(), offset, generation: -1, at: secs(at) }
    }

    fn done(commit: u64, acked: bool, at: u64) -> Event {
        Event::CommitDone { commit, acked, at: secs(at) }
    }

    fn fetched(offset: i64, at: u64) -> Event {
        Event::Committed { group: "g".into(), tp: tp(), offset, broker: 0, span: span(at, at + 1) }
    }

    fn verdict(sync: bool, events: Vec<Event>, ctx: &CheckContext) -> usize {
        verdict_in(check, &[vec![offsets_topic(sync)], events].concat(), ctx)
    }

    fn two_acked_then(event: Event) -> Vec<Event> {
        vec![sent(1, 10, 1), sent(2, 11, 1), done(1, true, 2), done(2, true, 2), event]
    }

    #[test]
    fn the_last_acknowledged_commit_takes_effect() {
        let found = |offset| verdict(true, two_acked_then(fetched(offset, 3)), &ctx());
        assert_eq!([11, 10, -1, 12].map(found), [0, 1, 1, 1]);
    }

    #[test]
    fn an_isolated_coordinator_knows_what_was_committed_before() {
        let found = |isolations: &[(u64, u64)], at| {
            let span = |(from, to): &(u64, u64)| (0, secs(*from)..=secs(*to));
            let ctx =
                CheckContext { isolations: isolations.iter().map(span).collect(), ..CheckContext::default() };
            verdict(true, two_acked_then(fetched(10, at)), &ctx)
        };
        assert_eq!((found(&[(1, 5)], 4), found(&[(3, 5)], 4)), (0, 1));
        assert_eq!((found(&[(1, 2), (6, 8)], 9), found(&[(6, 8)], 9)), (0, 1));
    }

    #[test]
    fn a_commit_without_a_response_may_take_effect() {
        let late = vec![sent(1, 10, 1), sent(2, 11, 1), done(2, true, 2), fetched(10, 3)];
        assert_eq!(verdict(true, late, &ctx()), 0);
        let rejected =
            vec![sent(1, 10, 1), sent(2, 11, 1), done(1, false, 2), done(2, true, 2), fetched(10, 3)];
        assert_eq!(verdict(true, rejected, &ctx()), 1);
    }

    #[test]
    fn an_offset_that_a_fetch_has_seen_replaced_does_not_come_back() {
        let history = |rest: &[Event]| {
            [&[sent(1, 10, 1), done(1, true, 2), sent(2, 11, 3), fetched(11, 4)], rest].concat()
        };
        let found = |rest: &[Event]| verdict(true, history(rest), &ctx());
        assert_eq!([found(&[fetched(11, 6)]), found(&[fetched(10, 6)])], [0, 1]);
        assert_eq!(verdict(true, vec![sent(1, 10, 1), fetched(10, 2), fetched(DELETED, 4)], &ctx()), 1);

        // The two fetches overlap, or the offset is committed again.
        assert_eq!(found(&[fetched(10, 4)]), 0);
        assert_eq!(found(&[sent(3, 10, 5), fetched(10, 6)]), 0);
        assert_eq!(found(&[sent(3, 10, 5), done(3, true, 6), fetched(10, 7)]), 0);

        // Its commit may have taken effect after the first fetch, during which it ended.
        let overlaps = vec![sent(1, 10, 1), sent(2, 11, 2), done(1, true, 4), fetched(11, 4), fetched(10, 6)];
        assert_eq!(verdict(true, overlaps, &ctx()), 0);
        let after_loss = |sync| verdict(sync, history(&[fetched(10, 6)]), &power_loss(5));
        assert_eq!([false, true].map(after_loss), [0, 1]);
    }

    #[test]
    fn a_power_loss_explains_only_async_topics() {
        assert_eq!(verdict(false, two_acked_then(fetched(-1, 4)), &power_loss(3)), 0);
        assert_eq!(verdict(true, two_acked_then(fetched(-1, 4)), &power_loss(3)), 1);
    }

    #[test]
    fn a_deleted_offset_is_gone_and_none_comes_from_nowhere() {
        let found =
            |before: &[Event], offset| verdict_in(check, &[before, &[fetched(offset, 8)]].concat(), &ctx());
        let deleted = [sent(1, 5, 1), done(1, true, 1), sent(2, DELETED, 2), done(2, true, 2)];
        assert_eq!([found(&deleted, DELETED), found(&deleted, 5)], [0, 1]);
        assert_eq!([found(&[], DELETED), found(&[], 5)], [0, 1]);
    }
}
