//! Derives the outcome of each transaction from a history.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::check::{CheckContext, Event, Log, OFFSETS_TOPIC, TopicPartition, TxnEvent, TxnRecord};

/// The events about transactions, in order.
pub fn events<'a>(log: &Log<'a>) -> impl Iterator<Item = &'a TxnEvent> + use<'a> {
    log.events.iter().filter_map(|event| match event {
        Event::Txn(event) => Some(event),
        _ => None,
    })
}

const STATE_TOPIC: &str = "__transaction_state";

/// One transaction.
pub struct Txn<'a> {
    pub number: u64,
    client: u32,
    pub id: &'a Arc<str>,
    pub began: Duration,
    pub commit_sent: Option<Duration>,
    is_refused: bool,
    /// When a client first knew of its commit: from the acknowledgement, a record, or an offset.
    committed_at: Option<Duration>,
    /// The acknowledged records that cannot have been lost.
    pub records: Vec<(&'a TopicPartition, TxnRecord)>,
    /// Whether the transaction's offsets must have its outcome. A lost marker in the offsets topic affects only the offsets, not
    /// the records.
    pub has_durable_offsets: bool,
}

impl Txn<'_> {
    /// When the transaction was first known to be committed. `None` also if its commit was never sent, or was rejected.
    pub fn committed_at(&self) -> Option<Duration> {
        if self.commit_sent.is_none() || self.is_refused {
            return None;
        }
        self.committed_at
    }

    /// The reason why no record or offset of the transaction may be visible at this time.
    pub fn why_invisible(&self, at: Duration) -> Option<String> {
        match self.commit_sent {
            None => Some("was aborted".to_owned()),
            Some(_) if self.is_refused => Some("had its commit rejected".to_owned()),
            Some(sent) => (at < sent).then(|| format!("was open until {:.3} s", sent.as_secs_f64())),
        }
    }

    fn note_commit(&mut self, at: Duration) {
        self.committed_at = Some(self.committed_at.map_or(at, |known| known.min(at)));
    }
}

impl fmt::Display for Txn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, id, client, began, .. } = self;
        write!(f, "transaction {number} ({id}, client {client}, begun at {:.3} s)", began.as_secs_f64())
    }
}

/// Returns the transactions whose outcomes must hold, by number. Omits those that a delayed request may have ended, and those
/// whose state the coordinator may have lost.
pub fn collect<'a>(log: &Log<'a>, ctx: &CheckContext) -> BTreeMap<u64, Txn<'a>> {
    let mut txns = BTreeMap::new();
    for event in events(log) {
        match event {
            TxnEvent::Began { at, .. } if ctx.has_given_up(STATE_TOPIC, *at) => {}
            TxnEvent::Began { txn, client, id, is_exposed: false, at } => {
                let began = Txn {
                    number: *txn,
                    client: *client,
                    id,
                    began: *at,
                    commit_sent: None,
                    is_refused: false,
                    committed_at: None,
                    records: vec![],
                    has_durable_offsets: !log.topic_may_lose(ctx, OFFSETS_TOPIC, *at, Duration::MAX)
                        && !ctx.has_given_up(OFFSETS_TOPIC, *at),
                };
                txns.insert(*txn, began);
            }
            _ => note(&mut txns, event),
        }
    }
    // A loss may remove a record or its commit marker, but it never makes an aborted record visible.
    for txn in txns.values_mut() {
        txn.records.retain(|(tp, record)| {
            let lost = log.lost_from(ctx, tp, txn.began, Duration::MAX);
            lost.is_none_or(|lost| events(log).any(|event| has_ended_below(event, tp, record.offset, lost)))
        });
    }
    txns
}

/// Whether a reader saw the record as stable while the high watermark was at most `end`. The record's marker then lies below
/// `end`.
fn has_ended_below(event: &TxnEvent, of: &TopicPartition, offset: i64, end: i64) -> bool {
    matches!(event, TxnEvent::Read { tp, last_stable, hw, .. } if tp == of && offset < *last_stable && *hw <= end)
}

fn note<'a>(txns: &mut BTreeMap<u64, Txn<'a>>, event: &'a TxnEvent) {
    let mut change = |number: u64, change: &dyn Fn(&mut Txn<'a>)| {
        if let Some(txn) = txns.get_mut(&number) {
            change(txn);
        }
    };
    match event {
        TxnEvent::Written { tp, first, count } => change(first.txn, &|txn| {
            let nth = |n| TxnRecord { offset: first.offset + i64::from(n), index: first.index + n, ..*first };
            txn.records.extend((0..*count).map(|n| (tp, nth(n))));
        }),
        TxnEvent::CommitSent { txn, at } => change(*txn, &|txn| txn.commit_sent = Some(*at)),
        TxnEvent::CommitDone { txn, is_committed: true, at } => change(*txn, &|txn| txn.note_commit(*at)),
        TxnEvent::CommitDone { txn, .. } => change(*txn, &|txn| txn.is_refused = true),
        TxnEvent::Read { records, span, .. } => {
            for record in records {
                change(record.txn, &|txn| txn.note_commit(span.done));
            }
        }
        TxnEvent::OffsetFetched { found: Some((_, txn)), lookup, .. } => change(*txn, &|txn| {
            if txn.has_durable_offsets {
                txn.note_commit(lookup.span.done);
            }
        }),
        _ => {}
    }
}
