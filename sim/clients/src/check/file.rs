//! A history as a file, with one JSON object per line. Simulated and real runs write the same format, and `norn-sim check-history`
//! reads it. Times count from the beginning of the history.
//!
//! Each object has one key. `run` describes the run, `event` is an observation of a client, `fault` is a
//! fault, and `log` is a line of a broker's log.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CheckContext, Event};

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub struct HistoryFile {
    pub run: Run,
    pub events: Vec<Event>,
    /// The faults that the run's timeline page shows. Checkers use [`Run::context`] instead.
    pub faults: Vec<FaultLine>,
    pub log: Vec<LogLine>,
}

/// The data that applies to the whole run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    pub seed: u64,
    /// When the history ended.
    pub end: Duration,
    pub context: CheckContext,
}

/// An injected fault, with the name of the affected node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FaultLine {
    pub node: String,
    pub what: String,
    pub span: RangeInclusive<Duration>,
}

/// A line of a broker's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogLine {
    pub node: String,
    pub at: Duration,
    pub level: String,
    pub target: String,
    pub message: String,
    pub fields: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Line {
    Event(Event),
    Fault(FaultLine),
    Log(LogLine),
    /// This line follows the last event, so that a truncated file is detected and not checked.
    Run(Box<Run>),
}

/// An error in reading a history file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("line {line} is not a valid history entry: {source}")]
    Line { line: usize, source: serde_json::Error },
    #[error(
        "expected one line {{\"run\":…}} after the events, found {0}: the file is truncated or has several histories"
    )]
    Runs(usize),
}

impl HistoryFile {
    pub fn write(self, to: impl Write) -> io::Result<()> {
        let mut to = io::BufWriter::new(to);
        let lines = self.events.into_iter().map(Line::Event).chain([Line::Run(self.run.into())]);
        for line in
            lines.chain(self.faults.into_iter().map(Line::Fault)).chain(self.log.into_iter().map(Line::Log))
        {
            serde_json::to_writer(&mut to, &line)?;
            writeln!(to)?;
        }
        to.flush()
    }

    pub fn read(from: impl BufRead) -> Result<Self, ReadError> {
        let mut file = Self::default();
        let mut runs = 0;
        for (text, line) in from.lines().zip(1..) {
            let text = text?;
            if text.trim().is_empty() {
                continue;
            }
            match serde_json::from_str(&text).map_err(|source| ReadError::Line { line, source })? {
                Line::Event(event) => file.events.push(event),
                Line::Fault(fault) => file.faults.push(fault),
                Line::Log(line) => file.log.push(line),
                Line::Run(run) => {
                    file.run = *run;
                    runs += 1;
                }
            }
        }
        if runs != 1 {
            return Err(ReadError::Runs(runs));
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn a_history_is_read_as_it_was_written_and_a_part_of_it_is_rejected() {
        let events = vec![acked(0, 2, 0), final_read(0, &[0, 1])];
        let run = Run { context: flipped(0..=1), ..Run::default() };
        let mut text = vec![];
        HistoryFile { run, events: events.clone(), ..HistoryFile::default() }.write(&mut text).unwrap();
        let read = HistoryFile::read(&text[..]).unwrap();
        assert_eq!((read.events, read.run.context.flips), (events, flipped(0..=1).flips));
        let first_line = text.iter().position(|byte| *byte == b'\n').unwrap();
        assert!(matches!(HistoryFile::read(&text[..first_line]), Err(ReadError::Runs(0))));
        assert!(matches!(HistoryFile::read(&text[..first_line + 9]), Err(ReadError::Line { line: 2, .. })));
    }
}
