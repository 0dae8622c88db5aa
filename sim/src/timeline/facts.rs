//! Formats the clients' observations as text. The checkers examine the same events.

use std::time::Duration;

use norn_clients::check::{Event, Reader, Span};
use norn_clients::workload::names::with_names;

/// Returns the client, the time and the text of an observation. `None` for an event that no client observed.
pub fn describe(event: &Event) -> Option<(u32, Duration, String)> {
    let requested = |span: &Span| format!(" (request sent at {:.6} s)", span.sent.as_secs_f64());
    Some(match event {
        Event::Produced { tp, first, count, at, .. } => {
            (first.client, *at, format!("sends {count} records to {tp}, starting with {first}"))
        }
        Event::Acked { tp, first, count, base, span, .. } => {
            let place = match base {
                Some(base) => format!("at offsets {base}..{}", base + i64::from(*count)),
                None => "as duplicates".to_owned(),
            };
            let text = format!("{count} records of {tp} are acknowledged {place}, starting with {first}");
            (first.client, span.done, text + &requested(span))
        }
        Event::Rejected { tp, first, count, error, at } => {
            let error = with_names(&format!("error {error}"));
            (first.client, *at, format!("{tp} rejects {count} records starting with {first}: {error}"))
        }
        Event::SequenceRejected { tp, first, error, at, .. } => {
            (first.client, *at, format!("{tp} rejects the sequence number of {first}: {}", with_names(error)))
        }
        Event::Read { reader: Reader { client, .. }, tp, position, hw, records, span } => {
            let got = match records.first().zip(records.last()) {
                Some((first, last)) => {
                    format!("{} records at {}..={}", records.len(), first.offset, last.offset)
                }
                None => "nothing".to_owned(),
            };
            let text =
                format!("reads {tp} from {position} on: {got}, high watermark {hw}{}", requested(span));
            (*client, span.done, text)
        }
        Event::Corrupt { reader, tp, offset, span } => {
            (reader.client, span.done, format!("{tp} is corrupt at offset {offset}{}", requested(span)))
        }
        Event::OutOfRange { reader, tp, position, span, .. } => {
            (reader.client, span.done, format!("{tp} has no offset {position}{}", requested(span)))
        }
        Event::BadBytes { reader, tp, offset, detail, span } => (
            reader.client,
            span.done,
            format!("{tp} has bytes at offset {offset} that no producer wrote: {detail}"),
        ),
        Event::Bounds { client, tp, start, hw, span } => {
            let start = start.map(|start| format!("begins at {start}, ")).unwrap_or_default();
            (*client, span.done, format!("{tp} {start}has the high watermark {hw}{}", requested(span)))
        }
        Event::TimedOut { client, what, span, .. } => {
            (*client, span.done, format!("times out waiting for {what}{}", requested(span)))
        }
        Event::Late { client, what, allowed, span, .. } => (
            *client,
            span.done,
            format!("the response to {what} is late: the limit was {allowed:?}{}", requested(span)),
        ),
        Event::Malformed { client, detail, at } => (*client, *at, format!("an invalid response: {detail}")),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use norn_clients::check::{Content, TopicPartition};

    use super::*;

    #[test]
    fn an_acknowledgement_says_who_got_it_and_for_what() {
        let span = Span { sent: Duration::from_secs(1), done: Duration::from_secs(2) };
        let first = Content { client: 3, stream: 1, counter: 7 };
        let tp = TopicPartition::new(&"t0".into(), 2);
        let acked = Event::Acked { tp, first, count: 4, base: Some(60), append_time: None, span };
        let text = "4 records of t0-2 are acknowledged at offsets 60..64, starting with client 3 stream 1 record 7 \
                    (request sent at 1.000000 s)";
        assert_eq!(describe(&acked), Some((3, Duration::from_secs(2), text.to_owned())));
        assert_eq!(describe(&Event::ReadBackEnded), None);
    }
}
