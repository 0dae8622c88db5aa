//! Removes the reads that a bit flip misled while their Fetch was in flight.
//!
//! A broker checks a batch's header when it finds the batch, and sends it later with `sendfile`. No CRC covers the base offset, so
//! neither side can detect a flip between these two steps. A flip from before the request is never tolerated here.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{CheckContext, Event, Flip, Seen};

/// Returns the history without each misled read, and without the rest of that reader's pass over the partition, whose position may
/// be wrong from then on.
pub fn without_misled_reads<'a>(events: &'a [Event], ctx: &CheckContext) -> Cow<'a, [Event]> {
    if !events.iter().any(|event| is_misled(event, ctx)) {
        return Cow::Borrowed(events);
    }

    let mut misled = BTreeSet::new();
    let mut kept = vec![];
    for event in events {
        if let Event::Read { reader, tp, .. } | Event::OutOfRange { reader, tp, .. } = event {
            if is_misled(event, ctx) {
                misled.insert((*reader, tp));
            }
            if misled.contains(&(*reader, tp)) {
                continue;
            }
        }
        kept.push(event.clone());
    }
    Cow::Owned(kept)
}

fn is_misled(event: &Event, ctx: &CheckContext) -> bool {
    let Event::Read { tp, position, records, span, .. } = event else { return false };
    let is_in_flight = |flip: &&Flip| (span.sent..=span.done).contains(&flip.at) && flip.covers(tp);
    ctx.flips.iter().filter(is_in_flight).any(|flip| has_other_offset(records, *position, flip))
}

/// Whether a read from `position` reaches the flipped batch, and finds another offset in its place.
fn has_other_offset(records: &[Seen], position: i64, flip: &Flip) -> bool {
    if position > *flip.offsets.end() {
        return false;
    }
    let expected = position.max(*flip.offsets.start());
    let mut next = position;
    for seen in records {
        if next == expected {
            return seen.offset != expected;
        }
        next = seen.offset + 1;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::super::{order, Reader, Span, Trim};
    use super::*;

    /// Counts the findings of `order` for a read from offset 0 and a rejected position. The batch 2..=3 flips at second 5.
    fn findings(offsets: &[i64], during: Span) -> usize {
        let records = offsets.iter().zip(0..).map(|(offset, counter)| seen(*offset, counter)).collect();
        let reader = Reader { client: 2, pass: 0 };
        let out_of_range =
            Event::OutOfRange { reader, tp: tp(), position: 68, without_epoch_at: None, span: span(8, 9) };
        let events = [topic(true, Trim::Never), read_of(2, 0, 100, records, during), out_of_range];
        let ctx = flipped(2..=3);
        verdict_in(order::check, &without_misled_reads(&events, &ctx), &ctx)
    }

    #[test]
    fn only_a_flip_during_the_fetch_explains_a_wrong_offset() {
        let found = [span(4, 6), span(6, 7), span(3, 4)].map(|during| findings(&[0, 1, 66, 67], during));
        assert_eq!(found, [0, 2, 2]);
    }

    #[test]
    fn a_flip_during_the_fetch_explains_no_other_batch() {
        assert_eq!(findings(&[0, 65], span(4, 6)), 2);
        assert_eq!(findings(&[0, 1, 2, 3, 67], span(4, 6)), 2);
    }
}
