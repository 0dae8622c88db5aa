//! Evens out the bytes of two brokers without making a topic less even.
//!
//! A partition moves alone if its broker has more of the topic than the other broker. Otherwise it is swapped for a smaller
//! partition of the same topic.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::loads::{Loads, NEGLIGIBLE_BYTES, Step};
use super::spread::Pool;

/// Bytes move once a broker has this percentage more than another.
const DUE_PERCENT: u64 = 14;
/// Bytes then move between any two brokers that differ by this percentage. The gap to [`DUE_PERCENT`] keeps the next plan empty
/// although the logs grow.
const UNEVEN_PERCENT: u64 = 8;
/// A trade may copy this many times the bytes that it evens out.
const COPY_FACTOR_MAX: u64 = 32;
/// Two brokers trade only if they can move this percentage of the bytes that should move. Small partitions cannot offset a huge one.
const GAIN_PERCENT_MIN: u64 = 20;
/// A broker stops looking for partners once it has offered this number of partitions in vain. This bounds the time for a large plan.
const WASTED_OFFERS_MAX: usize = 2_000;

/// Whether the extremes of the brokers' bytes call for moves.
pub(super) fn is_due(most: u64, least: u64) -> bool {
    exceeds(most, least, DUE_PERCENT)
}

pub(super) fn is_uneven(more: u64, less: u64) -> bool {
    exceeds(more, less, UNEVEN_PERCENT)
}

fn exceeds(more: u64, less: u64, percent: u64) -> bool {
    more.saturating_sub(less) > (less / 100 * percent).max(NEGLIGIBLE_BYTES)
}

/// Trades partitions from the larger broker to the smaller one. Returns whether any has moved. `wasted` counts the partitions
/// that the larger broker has offered in vain.
pub(super) fn exchange(pool: &mut Pool<'_, '_>, from: usize, to: usize, wasted: &mut usize) -> bool {
    if *wasted >= WASTED_OFFERS_MAX {
        return false;
    }
    let given = offered(pool, from, to);
    if given.is_empty() {
        return false;
    }

    let mut market = Market::new(pool.loads, from, to, offered(pool, to, from));
    let mut best_trades = vec![];
    let mut possible_gain = 0_u64;
    for &partition in &given {
        let trades = market.trades(pool.loads, partition);
        possible_gain =
            possible_gain.saturating_add(trades.iter().map(|trade| trade.gain).max().unwrap_or(0));
        best_trades.extend(trades.into_iter().min_by_key(Trade::rank));
    }
    best_trades.sort_by_key(Trade::rank);

    let is_worthwhile = possible_gain >= market.wanted / 100 * GAIN_PERCENT_MIN;
    let has_changed = is_worthwhile && execute(pool, &mut market, &best_trades);
    if !has_changed {
        *wasted += given.len();
    }
    has_changed
}

/// The partitions that could move from one broker to the other.
fn offered(pool: &Pool<'_, '_>, from: usize, to: usize) -> Vec<usize> {
    let mut partitions = pool.movable[from].clone();
    partitions.retain(|partition| pool.loads.permits(Step { partition: *partition, from, to }));
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

/// Makes the trades in order, until enough bytes have moved. Returns whether it has made any.
fn execute(pool: &mut Pool<'_, '_>, market: &mut Market, trades: &[Trade]) -> bool {
    let Market { from, to, .. } = *market;
    let mut has_changed = false;
    for planned in trades {
        // An earlier trade may have taken the partner, and has changed the best size.
        let current = market.trades(pool.loads, planned.given);
        let Some(trade) = current.into_iter().min_by_key(Trade::rank) else { continue };
        let mut steps = vec![Step { partition: trade.given, from, to }];
        steps.extend(trade.taken.map(|offer| Step { partition: offer.partition, from: to, to: from }));
        if pool.try_steps(&steps) {
            has_changed = true;
            market.record(pool.loads, &trade);
        }
        if market.wanted == 0 || !is_uneven(bytes_on(pool.loads, from), bytes_on(pool.loads, to)) {
            break;
        }
    }
    has_changed
}

fn bytes_on(loads: &Loads<'_>, broker: usize) -> u64 {
    loads.brokers[broker].amount.bytes
}

/// A partition that the smaller broker can give in return.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Offer {
    /// The topic whose partitions the offer can be swapped for; `None` for all partitions that could move alone.
    topic: Option<usize>,
    is_original: bool,
    bytes: u64,
    partition: usize,
}

/// A partition that the larger broker gives, and what it takes in return.
#[derive(Debug)]
struct Trade {
    given: usize,
    taken: Option<Offer>,
    /// The bytes by which the trade brings each broker closer to its aim.
    gain: u64,
    /// The bytes that the trade adds to the plan's copies.
    copied: u64,
}

impl Trade {
    /// Trades that copy the least for their gain come first, and then the largest.
    fn rank(&self) -> (u64, Reverse<u64>) {
        (self.copied.saturating_mul(4) / self.gain, Reverse(self.gain))
    }
}

/// The possible trades between two brokers.
struct Market {
    from: usize,
    to: usize,
    /// The bytes that should still move.
    wanted: u64,
    offers: BTreeSet<Offer>,
}

impl Market {
    fn new(loads: &Loads<'_>, from: usize, to: usize, returnable: Vec<usize>) -> Market {
        let mut offers = vec![];
        for partition in returnable {
            let offer = Offer {
                topic: Some(loads.partitions[partition].topic),
                is_original: loads.is_original(partition, to),
                bytes: loads.bytes(partition),
                partition,
            };
            offers.push(offer);
            if loads.topic_count(partition, to) > loads.topic_count(partition, from) {
                offers.push(Offer { topic: None, ..offer });
            }
        }

        // A broker that crosses the mean would have to trade again.
        let surplus = bytes_on(loads, from).saturating_sub(loads.mean_bytes);
        let deficit = loads.mean_bytes.saturating_sub(bytes_on(loads, to));
        let mut market =
            Market { from, to, wanted: surplus.min(deficit), offers: offers.into_iter().collect() };
        if market.wanted < loads.tolerated_bytes() {
            market.wanted = market.gap(loads) / 2;
        }
        market
    }

    fn gap(&self, loads: &Loads<'_>) -> u64 {
        bytes_on(loads, self.from).saturating_sub(bytes_on(loads, self.to))
    }

    /// The useful trades of this partition: alone, and for the offers that are nearest to the best size.
    fn trades(&self, loads: &Loads<'_>, given: usize) -> Vec<Trade> {
        let mut trades = vec![];
        let mut topics = vec![Some(loads.partitions[given].topic)];
        if loads.topic_count(given, self.from) > loads.topic_count(given, self.to) {
            trades.extend(self.trade(loads, given, None));
            topics.push(None);
        }

        let bytes = loads.bytes(given).saturating_sub(self.wanted);
        for topic in topics {
            for is_original in [false, true] {
                let ideal = Offer { topic, is_original, bytes, partition: 0 };
                let nearest = self
                    .offers
                    .range(ideal..)
                    .next()
                    .into_iter()
                    .chain(self.offers.range(..ideal).next_back());
                let suitable = nearest.filter(|offer| offer.topic == topic);
                trades.extend(suitable.filter_map(|offer| self.trade(loads, given, Some(*offer))));
            }
        }
        trades
    }

    /// Returns the trade, unless it gains too little.
    fn trade(&self, loads: &Loads<'_>, given: usize, taken: Option<Offer>) -> Option<Trade> {
        let given_bytes = loads.bytes(given);
        let taken_bytes = taken.map_or(0, |offer| offer.bytes);
        let moved = given_bytes.checked_sub(taken_bytes)?;
        let useful = moved.min(self.gap(loads).saturating_sub(moved));
        let is_cheap = useful > given_bytes.saturating_add(taken_bytes) / COPY_FACTOR_MAX;
        if !is_cheap || loads.byte_effect(moved, self.from, self.to) >= 0 {
            return None;
        }

        let copies = |partition: usize, from: usize, to: usize| {
            let change =
                i128::from(loads.is_original(partition, from)) - i128::from(loads.is_original(partition, to));
            change * i128::from(loads.bytes(partition))
        };
        let returned = taken.map_or(0, |offer| copies(offer.partition, self.to, self.from));
        let copied = (copies(given, self.from, self.to) + returned).clamp(0, u64::MAX.into()) as u64;
        Some(Trade { given, taken, gain: useful.min(self.wanted).max(1), copied })
    }

    fn record(&mut self, loads: &Loads<'_>, trade: &Trade) {
        let mut moved = loads.bytes(trade.given);
        if let Some(offer) = trade.taken {
            moved -= offer.bytes;
            self.offers.remove(&Offer { topic: None, ..offer });
            self.offers.remove(&Offer { topic: Some(loads.partitions[offer.partition].topic), ..offer });
        }
        self.wanted = self.wanted.saturating_sub(moved);
    }
}
