//! Removes the reads that a bit flip misled while their Fetch was in flight.
//!
//! A broker checks a batch's header when it finds the batch, and sends it later with `sendfile`. No CRC covers the base offset, so
//! neither side can detect a flip between these two steps. A flip from before the request is never tolerated here.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Event, Flip, Seen};

/// Returns the history without each read that one of these flips in a base offset misled, and without the rejection of the position
/// that the reader took from it.
pub fn without_misled_reads<'a>(events: &'a [Event], flips: &[Flip]) -> Cow<'a, [Event]> {
    if !events.iter().any(|event| is_misled(event, flips)) {
        return Cow::Borrowed(events);
    }

    let mut wrong_positions = BTreeSet::new();
    let mut kept = vec![];
    for event in events {
        match event {
            Event::Read { reader, tp, records, .. } if is_misled(event, flips) => {
                wrong_positions.extend(records.last().map(|last| (*reader, tp, last.offset + 1)));
            }
            Event::OutOfRange { reader, tp, position, .. }
                if wrong_positions.contains(&(*reader, tp, *position)) => {}
            _ => kept.push(event.clone()),
        }
    }
    Cow::Owned(kept)
}

fn is_misled(event: &Event, flips: &[Flip]) -> bool {
    let Event::Read { tp, position, records, span, .. } = event else { return false };
    let is_in_flight = |flip: &&Flip| (span.sent..=span.done).contains(&flip.at) && flip.covers(tp);
    flips.iter().filter(is_in_flight).any(|flip| has_other_offset(records, *position, flip))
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
        verdict_in(order::check, &without_misled_reads(&events, &ctx.flips), &ctx)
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

    #[test]
    fn a_later_fetch_of_the_misled_reader_is_checked() {
        let read = |during| read_of(2, 2, 100, vec![seen(66, 2), seen(67, 3)], during);
        let events = [topic(true, Trim::Never), read(span(4, 6)), read(span(7, 8))];
        let ctx = flipped(2..=3);
        assert_eq!(verdict_in(order::check, &without_misled_reads(&events, &ctx.flips), &ctx), 1);
    }
}
