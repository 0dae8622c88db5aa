//! Which messages between replicas may wait for others, or become one.

use super::super::{Append, EpochStart, Handover, LeaderCleaned};
use super::*;

const DELAY_MS: u64 = 250;

/// A leader whose high watermark has just reached 10, which its follower does not know.
fn with_news() -> Node {
    let mut node = Node::leading(sync(), &[1, 2], &[1, 2]);
    node.replica = node.replica.with_high_watermark_delay(Duration::from_millis(DELAY_MS));
    node.append(10);
    node.acked(2, 5, 10);
    node.step(Event::FlushStarted);
    assert_eq!(sent_high_watermarks(&mut node, Event::Flushed { end: Offset(10) }), [0; 0]);
    assert_eq!(node.replica.bounds().high_watermark, Offset(10));
    node
}

fn sent_high_watermarks(node: &mut Node, event: Event) -> Vec<i64> {
    let mut actions = vec![];
    node.replica.step(event, node.now, &mut actions);
    let sent = |action| match action {
        Action::Send { message: Message { body: Body::Append(append), .. }, .. } => {
            Some(append.high_watermark.0)
        }
        _ => None,
    };
    actions.into_iter().filter_map(sent).collect()
}

#[test]
fn a_high_watermark_alone_is_sent_once_after_its_delay() {
    let mut node = with_news();
    node.now = node.at(DELAY_MS - 1);
    assert_eq!(sent_high_watermarks(&mut node, Event::Tick), [0; 0]);
    assert_eq!(node.replica.next_deadline(), Some(node.at(DELAY_MS)));
    node.now = node.at(DELAY_MS);
    assert_eq!(sent_high_watermarks(&mut node, Event::Tick), [10]);
    assert_eq!(node.replica.next_deadline(), None);
}

#[test]
fn records_a_new_log_start_a_minimal_isr_and_a_handover_end_the_delay() {
    let mut node = with_news();
    node.step(Event::WriteStarted);
    assert_eq!(sent_high_watermarks(&mut node, Event::Appended { end: Offset(11) }), [10]);
    assert_eq!(sent_high_watermarks(&mut with_news(), Event::LogStartMoved { start: Offset(3) }), [10]);
    assert_eq!(sent_high_watermarks(&mut with_news(), Event::Configured(settings(FlushMode::Sync, 2))), [10]);
    let shutdown = Event::HandOver(Handover::Shutdown { waits_until: node.at(60_000) });
    assert_eq!(sent_high_watermarks(&mut with_news(), shutdown), [10]);
}

#[test]
fn an_append_takes_over_only_the_one_that_continues_it() {
    let append = |epoch, from, to| Append {
        prev: EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(from) },
        end: Offset(to),
        epochs: vec![],
        high_watermark: Offset(from),
        log_start: Offset(0),
        cleaned: LeaderCleaned::NONE,
        others_disk_time: None,
    };
    let begins = |epoch, start| vec![EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) }];
    let first = Append { epochs: begins(2, 3), ..append(1, 1, 5) };
    let mut merged = first.clone();
    let others = [
        append(2, 6, 9),
        append(1, 5, 9),
        Append { epochs: begins(3, 5), ..append(2, 5, 9) },
        Append { log_start: Offset(1), ..append(2, 5, 9) },
    ];
    assert!(others.iter().all(|other| !merged.extend(other)));
    assert!(merged.extend(&append(2, 5, 9)));
    assert_eq!(merged, Append { end: Offset(9), high_watermark: Offset(5), ..first });
}

#[test]
fn followers_learn_of_a_discard_once_when_it_begins() {
    let sent_starts = |actions: Vec<Action>| {
        let sent = |action| match action {
            Action::Send { message: Message { body: Body::Append(append), .. }, .. } => {
                Some(append.log_start.0)
            }
            _ => None,
        };
        actions.into_iter().filter_map(sent).collect::<Vec<_>>()
    };

    let mut node = with_news();
    let mut actions = vec![];
    node.replica.step(Event::DiscardStarted { start: Offset(7) }, node.now, &mut actions);
    assert_eq!(sent_starts(actions), [7]);
    assert_eq!(node.replica.bounds().start, Offset(0), "the leader still serves the records");

    let mut actions = vec![];
    node.replica.step(Event::LogStartMoved { start: Offset(7) }, node.now, &mut actions);
    assert_eq!(sent_starts(actions), [0; 0]);
    assert!(node.replica.next_deadline().is_some(), "a lost Append is retried");
}
