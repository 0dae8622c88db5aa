//! `committed-prefix`: readers get only committed records. No record that was read belongs to a rejected batch, or lies beyond
//! the end of the final log.

use std::collections::BTreeMap;

use super::{CheckContext, Content, Event, FINAL_READER, Log};

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut rejected = BTreeMap::new();
    for event in log.events {
        if let Event::Rejected { first, count, error, .. } = event {
            rejected.extend(
                (0..u64::from(*count)).map(|i| (Content { counter: first.counter + i, ..*first }, error)),
            );
        }
    }
    let mut found = vec![];
    for event in log.events {
        let Event::Read { reader, tp, records, span, .. } = event else { continue };
        let client = reader.client;
        let at = span.done.as_secs_f64();
        if let Some((content, error)) = records.iter().find_map(|seen| rejected.get_key_value(&seen.content))
        {
            found.push(format!("{tp}: client {client} got {content} at {at:.3} s, which was rejected with error {error} (aborted-read)"));
        }

        let may_lose = log.may_lose(ctx, tp, span.sent);
        // The final reader itself may see late records from requests whose producers had already timed out.
        let Some(read) =
            log.read_back.get(tp).filter(|read| read.is_whole && !may_lose && client != FINAL_READER)
        else {
            continue;
        };
        if let Some(beyond) = records.last().filter(|seen| seen.offset >= read.end) {
            let offset = beyond.offset;
            let end = read.end;
            found.push(format!("{tp}: client {client} got offset {offset} at {at:.3} s, but the log ends at {end} (dirty-read)"));
        }
    }
    found
}
