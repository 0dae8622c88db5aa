//! The part of a producer snapshot that has the transactions. A log that never had one omits it, so that releases without
//! transactions read its snapshots.

use norn_protocol::types::{Offset, ProducerId};

use super::aborted::AbortedTransaction;
use super::transactions::{Ended, OpenTransaction, Transactions, Unread};

/// The stored form of a partition's transactions. Each list has the numbers of its items one after another.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TransactionFields {
    #[prost(int64, tag = "1")]
    first_seen: i64,
    #[prost(int64, tag = "2")]
    latest_seen: i64,
    /// Producer id, first offset, offset of the latest batch.
    #[prost(int64, repeated, tag = "3")]
    open: Vec<i64>,
    /// First offset, offset of the marker.
    #[prost(int64, repeated, tag = "4")]
    ended: Vec<i64>,
    /// Producer id, distance of the marker from the previous one, and distances of the first and the last stable offset below
    /// the offset after the marker. Distances are short, and a log may have millions of aborted transactions.
    #[prost(int64, repeated, tag = "5")]
    aborted: Vec<i64>,
    /// First offset in doubt, first corrupt offset.
    #[prost(int64, repeated, tag = "6")]
    unread: Vec<i64>,
}

impl TransactionFields {
    pub fn from_transactions(transactions: &Transactions) -> Option<TransactionFields> {
        let (first_seen, latest_seen) = transactions.seen?;
        let open = transactions.open.iter();
        let mut previous = -1;
        let aborted = transactions.aborted.iter().flat_map(|aborted| {
            let marker = aborted.marker.0;
            let next = aborted.marker.0 + 1;
            let distance = marker - std::mem::replace(&mut previous, marker);
            [aborted.producer_id.0, distance, next - aborted.first.0, next - aborted.last_stable.0]
        });
        Some(TransactionFields {
            first_seen: first_seen.0,
            latest_seen: latest_seen.0,
            open: open.flat_map(|(id, open)| [id.0, open.first.0, open.last.0]).collect(),
            ended: transactions.ended.iter().flat_map(|ended| [ended.first.0, ended.marker.0]).collect(),
            aborted: aborted.collect(),
            unread: transactions.unread.iter().flat_map(|unread| [unread.from.0, unread.at.0]).collect(),
        })
    }

    /// The transactions of a table that ends at `end`; `None` if the fields contradict that, or each other.
    pub fn into_transactions(self, end: Offset) -> Option<Transactions> {
        let offset = |number: i64| (0..end.0).contains(&number).then_some(Offset(number));
        let mut transactions = Transactions::default();
        transactions.seen = Some((offset(self.first_seen)?, offset(self.latest_seen)?));
        for [id, first, last] in items(&self.open)? {
            let open = OpenTransaction { first: offset(first)?, last: offset(last)? };
            transactions.begin(ProducerId(id), open);
        }
        for [first, marker] in items(&self.ended)? {
            transactions.ended.push_back(Ended { first: offset(first)?, marker: offset(marker)? });
        }

        let mut previous: i64 = -1;
        for [id, distance, first, last_stable] in items(&self.aborted)? {
            if distance <= 0 {
                return None;
            }
            let marker = previous.checked_add(distance)?;
            let marker = offset(marker)?;
            let below =
                |distance: i64| (0..=marker.0 + 1).contains(&distance).then(|| marker.plus(1 - distance));
            let producer_id = ProducerId(id);
            let first = below(first)?;
            let last_stable = below(last_stable)?;
            transactions.aborted.add(AbortedTransaction { producer_id, first, marker, last_stable });
            previous = marker.0;
        }
        for [from, at] in items(&self.unread)? {
            transactions.unread.push(Unread { from: Offset(from), at: Offset(at) });
        }
        Some(transactions)
    }
}

/// The items of a list, with `N` numbers each.
fn items<const N: usize>(numbers: &[i64]) -> Option<impl Iterator<Item = [i64; N]> + '_> {
    let (items, rest) = numbers.as_chunks::<N>();
    rest.is_empty().then(|| items.iter().copied())
}
