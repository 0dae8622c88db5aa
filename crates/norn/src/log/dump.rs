//! `norn log dump`: prints each batch of a log as it is read.

use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::Args;
use norn_config::security::keys::date;
use norn_log::LogId;
use norn_log::dir::stored::ScanItem;
use norn_protocol::Offset;
use norn_protocol::batch::{Batch, CLIENT_BUFFER_MAX, EndMarker, RecordError, Records};
use serde_json::json;

use super::directory::{Directory, describe_loss, describe_unfinished};
use super::transactions::{Transactions, Uncommitted};
use crate::failed::Failed;
use crate::output::{note, print_error, warn};
use crate::record_json;

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// The directory of a partition, such as norn-data/orders-0
    path: PathBuf,
    /// The first offset [default: the log start offset]
    #[arg(long, value_name = "OFFSET")]
    from: Option<i64>,
    /// Stop before this offset
    #[arg(long, value_name = "OFFSET")]
    until: Option<i64>,
    /// Print the records in the format of `norn topic consume --json`
    #[arg(long)]
    records: bool,
    /// Also print the records of aborted and open transactions
    #[arg(long, requires = "records")]
    read_uncommitted: bool,
    /// Print each batch as a line of JSON
    #[arg(long)]
    json: bool,
    /// Read the files even if the node is running
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(args: &DumpArgs) -> Result<String, Failed> {
    let Directory { stored, only, .. } = Directory::open(&args.path, args.force).await?;
    let Some((name, partition)) = only.as_deref().and_then(|name| Some((name, LogId::parse_dir_name(name)?)))
    else {
        let example = args.path.join(stored.logs.first().map_or("orders-0", String::as_str));
        return Err(Failed::because(format!(
            "name the directory of one partition, such as {}",
            example.display()
        )));
    };
    let log = stored.log(name).await.map_err(Failed::because)?;
    let offsets = args.from.unwrap_or(log.start.0)..args.until.unwrap_or(i64::MAX);
    let transactions = if args.records && !args.read_uncommitted {
        Some(Transactions::read(&log, &offsets).await?)
    } else {
        None
    };

    let mut undecided_records = 0;
    let mut out = BufWriter::new(io::stdout());
    let mut written = Ok(());
    let mut is_valid = true;
    let scanned = log.scan(Offset(offsets.start), |found| {
        let mut lines = Vec::new();
        let problem = match found {
            ScanItem::Batch { batch, .. } if batch.header.base_offset.0 >= offsets.end => {
                return ControlFlow::Break(());
            }
            ScanItem::Batch { batch, .. } if batch.header.last_offset().0 < offsets.start => None,
            ScanItem::Batch { file, position, batch } if args.records => {
                let uncommitted = transactions.as_ref().and_then(|known| known.uncommitted(&batch.header));
                if uncommitted == Some(Uncommitted::Undecided) {
                    undecided_records += i64::from(batch.header.record_count);
                }
                if uncommitted.is_some() {
                    return ControlFlow::Continue(());
                }
                let (topic, index) = partition;
                let decoded = write_records(&mut lines, topic, index, batch, &offsets);
                decoded
                    .err()
                    .map(|error| format!("{file}: the batch at position {position} does not decode: {error}"))
            }
            ScanItem::Batch { file, position, batch } => {
                lines = describe(file, position, &batch, args.json).into_bytes();
                None
            }
            ScanItem::Corrupt(range) => {
                let overlaps = range.next.0 > offsets.start && range.first.0 < offsets.end;
                overlaps.then(|| describe_loss(&range))
            }
            ScanItem::Unfinished { file, position, bytes } => {
                warn(&describe_unfinished(file, position, bytes));
                None
            }
        };
        written = out.write_all(&lines);
        if let Some(problem) = problem {
            let _reported_by_the_next_write = out.flush();
            print_error(&problem);
            is_valid = false;
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.await.map_err(Failed::because)?;
    if undecided_records > 0 {
        note(&format!(
            "omitted {undecided_records} record(s) of transactions whose outcome is not in this log; --read-uncommitted prints them"
        ));
    }
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failed::because(format!("could not write the output: {error}")))
        }
        _ if is_valid => Ok(String::new()),
        _ => Err(Failed::because("")),
    }
}

fn write_records(
    out: &mut Vec<u8>,
    topic: &str,
    index: i32,
    batch: Batch,
    offsets: &std::ops::Range<i64>,
) -> Result<(), RecordError> {
    if batch.header.is_control() || batch.header.is_empty() {
        return Ok(());
    }
    for record in Records::of(batch.bytes, CLIENT_BUFFER_MAX)? {
        let record = record?;
        if offsets.contains(&record.offset.0) {
            record_json::write(out, topic, index, &record);
        }
    }
    Ok(())
}

/// Describes a batch in one line.
fn describe(file: &str, position: u64, batch: &Batch, as_json: bool) -> String {
    let Batch { header, bytes } = batch;
    let kind = match EndMarker::of_batch(header, bytes) {
        Some(marker) if marker.is_commit => "commit",
        Some(_) => "abort",
        None if header.is_control() => "control",
        None if header.is_transactional() => "transactional",
        None => "data",
    };
    let compression = header.compression().map_or("unknown", |compression| compression.name());
    let first = header.base_offset;
    let last = header.last_offset();
    let records = header.record_count;
    let epoch = header.leader_epoch;
    let segment = file.rsplit('/').next().unwrap_or(file);
    if as_json {
        let line = json!({
            "baseOffset": first, "lastOffset": last, "records": records, "kind": kind, "leaderEpoch": epoch,
            "producerId": header.producer_id, "producerEpoch": header.producer_epoch, "baseSequence": header.base_sequence,
            "maxTimestamp": header.max_timestamp, "compression": compression, "bytes": bytes.len(),
            "segment": segment, "position": position,
        });
        return format!("{line}\n");
    }

    let producer = if header.producer_id.is_some() {
        format!(
            " producer={} producer-epoch={} sequence={}",
            header.producer_id, header.producer_epoch, header.base_sequence
        )
    } else {
        String::new()
    };
    let time = if header.max_timestamp < 0 { "-".to_owned() } else { date(header.max_timestamp) };
    format!(
        "offsets={first}-{last} records={records} kind={kind} leader-epoch={epoch}{producer} time={time} compression={compression} \
         bytes={} segment={segment} position={position}\n",
        bytes.len()
    )
}
