//! The timeline of a history from a file. It has no messages and no disks, which only a simulation records.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_clients::check::file::HistoryFile;
use norn_clients::check::{Event, Span};
use norn_clients::workload::names;
use tracing::Level;

use super::{Timeline, Tracks, facts, us};
use crate::run::logs::LogLine;

impl Timeline {
    /// Names in log lines are static, so the file must be too.
    pub fn from_file(file: &'static HistoryFile) -> Self {
        let clients = file.events.iter().filter_map(facts::describe).map(|(client, ..)| names::node(client));
        let others =
            file.faults.iter().map(|fault| &fault.node).chain(file.log.iter().map(|line| &line.node));
        let names: BTreeSet<String> = others.cloned().chain(clients).collect();
        let names: Vec<_> = names.into_iter().collect();
        let tracks = Tracks { of: (0..).zip(0..names.len()).collect(), names };

        let faults = file.faults.iter().map(|fault| {
            (us(*fault.span.start()), us(*fault.span.end()), tracks.named(&fault.node), fault.what.clone())
        });
        let requests = file.events.iter().filter_map(request).filter_map(|(client, span, api, ended)| {
            let track = tracks.named(&names::node(client))?;
            Some((track, us(span.sent), us(span.done), api.to_owned(), ended.to_owned(), None))
        });
        let mut timeline = Timeline {
            end: us(file.run.end),
            tracks: tracks.names.clone(),
            phases: vec![(0, "Chaos".to_owned()), (us(file.run.context.healed), "Heal".to_owned())],
            faults: faults.collect(),
            requests: requests.collect(),
            ..Timeline::default()
        };

        let mut log: Vec<_> = file.log.iter().collect();
        log.sort_by_key(|line| line.at);
        for line in log {
            let line = LogLine {
                at: line.at,
                node: tracks.named(&line.node).unwrap_or_default() as u64,
                level: line.level.parse().unwrap_or(Level::INFO),
                target: &line.target,
                message: line.message.clone(),
                fields: line.fields.iter().map(|(name, value)| (name.as_str(), value.clone())).collect(),
            };
            timeline.add(line, &tracks);
        }
        timeline.add_facts(&file.events, Duration::ZERO, &tracks);
        timeline
    }
}

/// The client, the span, the name and the failure of the request behind an event.
fn request(event: &Event) -> Option<(u32, Span, &str, &str)> {
    match event {
        Event::Acked { first, span, .. } => Some((first.client, *span, "Produce", "")),
        Event::Read { reader, span, .. } => Some((reader.client, *span, "Fetch", "")),
        Event::TimedOut { client, what, span, .. } => Some((*client, *span, what, "timed out")),
        _ => None,
    }
}
