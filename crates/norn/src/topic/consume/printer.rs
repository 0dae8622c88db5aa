//! Writes records to standard output. The writes block on another thread, so that a slow reader delays no heartbeat.

use std::io::{self, IsTerminal, Write};

use norn_env::task;
use norn_protocol::batch::Record;

use super::filter::Filter;
use crate::client::Partition;
use crate::failed::Failed;
use crate::output::{Meter, size};
use crate::record_format::RecordFormat;
use crate::{record_json, terminal};

/// A buffer above this size is flushed before the next batch is decoded.
const BUFFER_BYTES: usize = 256 << 10;

pub enum Layout {
    /// The format, and the text that stands for a null key or value.
    Text {
        format: RecordFormat,
        null: String,
    },
    Json,
}

pub struct Printer {
    layout: Layout,
    filter: Filter,
    buffer: Vec<u8>,
    records: u64,
    records_max: u64,
    bytes: u64,
    /// Whether the reader has closed standard output.
    is_closed: bool,
    /// The progress meter. `None` on a terminal, where the records themselves show the progress.
    meter: Option<Meter>,
}

impl Printer {
    pub fn new(layout: Layout, filter: Filter, records_max: Option<u64>) -> Printer {
        let records_max = records_max.unwrap_or(u64::MAX);
        let meter = if io::stdout().is_terminal() { None } else { Some(Meter::start()) };
        Printer {
            layout,
            filter,
            buffer: Vec::new(),
            records: 0,
            records_max,
            bytes: 0,
            is_closed: false,
            meter,
        }
    }

    /// Adds a record to the next flush, if the filter accepts it.
    pub fn add(&mut self, partition: &Partition, record: &Record) {
        if !self.filter.accepts(record) {
            return;
        }

        let (topic, index) = partition;
        self.records += 1;
        match &self.layout {
            Layout::Json => record_json::write(&mut self.buffer, topic, *index, record),
            Layout::Text { format, null } => {
                format.write(&mut self.buffer, topic, *index, record, null.as_bytes())
            }
        }
    }

    pub fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES
    }

    /// Returns whether no more records are wanted.
    pub fn is_done(&self) -> bool {
        self.is_closed || self.records >= self.records_max
    }

    /// Writes the added records. Returns whether all records so far are written.
    pub async fn flush(&mut self) -> Result<bool, Failed> {
        let buffer = std::mem::take(&mut self.buffer);
        if buffer.is_empty() || self.is_closed {
            self.is_closed |= terminal::is_output_closed();
            return Ok(!self.is_closed);
        }
        self.bytes += buffer.len() as u64;

        let write = move || io::stdout().write_all(&buffer).and_then(|()| io::stdout().flush());
        let written = task::blocking("write standard output", write).await;
        self.is_closed = written.is_err();
        match written {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(Failed::because(format!("could not write the records: {error}")))
            }
            _ => Ok(!self.is_closed),
        }
    }

    /// Shows the progress, with the number of remaining offsets.
    pub fn show_progress(&mut self, left: impl FnOnce() -> i64) {
        if let Some(meter) = &mut self.meter {
            meter.show(|| {
                format!("{} records, {} so far; {} offsets left", self.records, size(self.bytes), left())
            });
        }
    }
}
