//! `norn topic produce`: turns the lines of standard input into records. It sends the lines that have arrived, and takes more
//! once all of them are acknowledged.

mod expiry;
mod input;
mod partitioner;
mod producer;
mod queue;
mod transaction;

use bytes::Bytes;
use clap::Args;
use norn_env::clock::{self, Duration};
use norn_protocol::batch::{Header, Record};
use norn_protocol::compression::Compression;

use crate::client::str_bytes;
use crate::columns::count;
use crate::failed::Failed;
use crate::output::{Meter, size, warn};
use crate::target::Bootstrap;
use crate::{interrupt, record_json};
use expiry::Expiry;
use input::Lines;
use partitioner::Partitioner;
use producer::Producer;
use transaction::Transaction;

pub const HELP: &str = "\
Each record is written once and in order, even during a failover, and
acknowledged by all in-sync replicas. A key selects the same partition as in
Java's producer. A missing topic is created if the broker allows that.
Lines end with LF or CRLF, and a byte order mark at their start is dropped,
unless --raw is given.

Examples:
  echo hello | norn topic produce greetings
  printf 'alice:7\\nbob:3\\n' | norn topic produce scores \\
        --key-separator : --header source=manual
  norn topic consume orders -e --json | norn topic produce orders-copy --json";

/// How long to wait for a signal before committing. Ctrl-C also kills the program that writes into the pipe, so the end of the
/// input may arrive before the signal.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// The topic to write to
    topic: String,
    /// The key of all records
    #[arg(long, short, conflicts_with_all = ["key_separator", "json"])]
    key: Option<String>,
    /// Split each line into a key and a value at this separator; \t means a tab
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with = "json", value_parser = super::separator::parse)]
    key_separator: Option<String>,
    /// Parse each line as a JSON record, in the format of `consume --json`
    #[arg(long)]
    json: bool,
    /// Also send records whose timestamps are so old that the topic's retention will delete them at once
    #[arg(long, requires = "json")]
    allow_expired: bool,
    /// Keep all bytes between line feeds, including a byte order mark and a carriage return
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Send an empty value as null, which deletes its key from a compacted topic
    #[arg(long, conflicts_with = "json")]
    tombstones: bool,
    /// A header for all records; may be repeated
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = header)]
    header: Vec<Header>,
    /// The partition of all records [default: by the key, or else any]
    #[arg(long, short, value_name = "N")]
    partition: Option<i32>,
    /// The compression type: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', value_name = "TYPE", default_value = "none", value_parser = compression)]
    compression: Compression,
    /// Send all records in one transaction, which is aborted after an error or Ctrl-C
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// How long the transaction may stay open
    #[arg(long, value_name = "SECONDS", default_value_t = 60, requires = "transactional_id")]
    transaction_timeout: u16,
    /// How long to keep retrying while no record is acknowledged
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u32,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &ProduceArgs) -> Result<String, Failed> {
    let topic = &args.topic;
    let timeout = Duration::from_secs(args.timeout.into());
    let transaction = args
        .transactional_id
        .as_deref()
        .map(|id| Transaction::new(id, i32::from(args.transaction_timeout) * 1000));
    let client = args.at.connect_within(timeout).await?;
    let mut producer = Producer::start(client, topic, args.compression, timeout, transaction).await?;
    let sent = match args.transactional_id {
        None => send_input(args, &mut producer).await,
        Some(_) => {
            let (_watch, mut interrupted) = interrupt::catch()?;
            norn_env::select! {
                () = interrupted.signaled() => Err("interrupted".to_owned()),
                sent = send_input_and_linger(args, &mut producer) => sent,
            }
        }
    };
    let acknowledged = count(producer.acknowledged as usize, "record");
    let commits = sent.is_ok();
    let ended = producer.end_transaction(commits).await;
    let error = match sent {
        Ok(()) => {
            ended?;
            return Ok(format!("produced {acknowledged} to topic {topic}\n"));
        }
        Err(error) => error,
    };

    let output = match ended {
        Ok(true) => "aborted the transaction\n".to_owned(),
        Ok(false) if producer.acknowledged > 0 => {
            format!("produced {acknowledged} to topic {topic} before this error\n")
        }
        Ok(false) => String::new(),
        Err(error) => {
            warn(&format!("the transaction stays open until its timeout: {error}"));
            String::new()
        }
    };
    Err(Failed { output, error })
}

/// Sends all lines, and then waits briefly so that a pending signal can prevent the commit.
async fn send_input_and_linger(args: &ProduceArgs, producer: &mut Producer) -> Result<(), String> {
    send_input(args, producer).await?;
    clock::sleep(SIGNAL_DELAY_MAX).await;
    Ok(())
}

/// Sends all lines, up to the first invalid line.
async fn send_input(args: &ProduceArgs, producer: &mut Producer) -> Result<(), String> {
    let mut partitioner = Partitioner::new(producer.partitions());
    let expiry = if args.json && !args.allow_expired {
        Expiry::of(producer.client(), &args.topic).await
    } else {
        None
    };
    let mut input = Lines::from_standard_input(args.raw);
    let mut meter = Meter::start();
    let mut number = 0_u64;
    let mut bytes = 0;
    while let Some(lines) =
        input.next().await.map_err(|error| format!("could not read line {}: {error}", number + 1))?
    {
        let now_ms = clock::wall_ms();
        let mut invalid = None;
        for line in lines {
            number += 1;
            bytes += line.len() as u64;
            if args.skips(&line) {
                continue;
            }
            let placed = args.record(line, now_ms).and_then(|(stated, record)| {
                if let Some(expiry) = &expiry {
                    expiry.check(record.timestamp, now_ms)?;
                }
                Ok((partitioner.partition(args.partition.or(stated), record.key.as_deref())?, record))
            });
            match placed {
                Ok((partition, record)) => producer.add(partition, record),
                Err(reason) => {
                    invalid = Some(format!("line {number}: {reason}"));
                    break;
                }
            }
        }
        producer.flush().await.map_err(|error| error.to_string())?;
        if let Some(reason) = invalid {
            return Err(reason);
        }
        partitioner.turn();
        if !input.is_typed {
            meter.show(|| format!("{} records, {} so far", producer.acknowledged, size(bytes)));
        }
    }
    Ok(())
}

impl ProduceArgs {
    /// Returns whether the line is blank and could not be a record, like one that an editor leaves at the end of a file.
    fn skips(&self, line: &[u8]) -> bool {
        let is_missing = |separator: &String| !self.raw && position(line, separator).is_none();
        line.trim_ascii().is_empty() && (self.json || self.key_separator.as_ref().is_some_and(is_missing))
    }

    /// Converts a line into a record. Also returns the partition, if the line names one.
    fn record(&self, line: Bytes, now_ms: i64) -> Result<(Option<i32>, Record), String> {
        if self.json {
            let (partition, mut record) =
                record_json::parse(&line, now_ms).map_err(|error| error.to_string())?;
            record.headers.extend(self.header.iter().cloned());
            return Ok((partition, record));
        }
        let (key, value) = match &self.key_separator {
            None => (self.key.clone().map(Bytes::from), line),
            Some(separator) => {
                let at = position(&line, separator);
                let at = at.ok_or_else(|| format!("it lacks the key separator {separator:?}"))?;
                (Some(line.slice(..at)), line.slice(at + separator.len()..))
            }
        };
        let is_tombstone = self.tombstones && value.is_empty();
        let value = if is_tombstone { None } else { Some(value) };
        Ok((
            None,
            Record { timestamp: now_ms, key, value, headers: self.header.clone(), ..Record::default() },
        ))
    }
}

fn position(line: &[u8], separator: &str) -> Option<usize> {
    line.windows(separator.len()).position(|window| window == separator.as_bytes())
}

fn header(text: &str) -> Result<Header, String> {
    let (key, value) = text.split_once('=').ok_or("use key=value, such as source=manual")?;
    Ok(Header { key: str_bytes(key), value: Some(Bytes::from(value.to_owned())) })
}

fn compression(name: &str) -> Result<Compression, String> {
    Compression::from_name(name).ok_or_else(|| "use none, gzip, snappy, lz4 or zstd".to_owned())
}
