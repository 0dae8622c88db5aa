//! `norn log verify`: reads all logs of data directories, and reports what is corrupt or missing.

use std::ops::ControlFlow;
use std::path::PathBuf;

use clap::Args;
use norn_env::disk::Disk;
use norn_log::dir::DirError;
use norn_log::dir::stored::{ScanItem, StoredDir};
use norn_node::controller::{StoredMetadata, StoredMetadataError};
use norn_protocol::Offset;
use serde_json::json;

use super::directory::{Directory, describe_loss, describe_unfinished};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{Meter, size};

/// The maximum number of problems listed per log. A failed disk may have millions.
const PROBLEMS_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The node's log.dirs, or directories of single partitions
    #[arg(default_value = "./norn-data")]
    paths: Vec<PathBuf>,
    /// Read the files even if the node is running
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: Format,
}

struct Report {
    logs: Columns,
    problems: Vec<String>,
    /// The findings that the next startup repairs without data loss.
    notes: Vec<String>,
    meter: Meter,
    verified: usize,
    bytes: u64,
}

pub(super) async fn run(args: &VerifyArgs) -> Result<String, Failed> {
    let logs = Columns::new(&["LOG", "START", "END", "BATCHES", "RECORDS", "BYTES", "STATE"]);
    let mut report =
        Report { logs, problems: vec![], notes: vec![], meter: Meter::start(), verified: 0, bytes: 0 };
    for path in &args.paths {
        let Directory { disk, stored, only } = Directory::open(path, args.force).await?;
        report.check_journal(&disk, &stored);
        if only.is_none() {
            report.check_directory(&disk, &stored).await;
        }
        let names = only.map_or_else(|| stored.logs.clone(), |name| vec![name]);
        for (done, name) in names.iter().enumerate() {
            if let Err(error) = report.check_log(&stored, name, names.len() - done).await {
                report.logs.values(json!([name, null, null, null, null, null, "unreadable"]));
                report.problems.push(error.to_string());
            }
        }
    }

    let Report { logs, problems, notes, verified, bytes, .. } = report;
    let json = || json!({ "valid": problems.is_empty(), "logs": logs.to_json(), "problems": problems, "notes": notes });
    let text = || {
        let verdict = if problems.is_empty() {
            "nothing is corrupt or missing".to_owned()
        } else {
            count(problems.len(), "problem")
        };
        let notes: String = notes.iter().map(|note| format!("note: {note}\n")).collect();
        format!("{logs}{notes}verified {} with {}: {verdict}\n", count(verified, "log"), size(bytes))
    };
    let output = args.format.either(json, text);
    if problems.is_empty() { Ok(output) } else { Err(Failed { output, error: problems.join("\nerror: ") }) }
}

impl Report {
    fn check_journal(&mut self, disk: &Disk, stored: &StoredDir) {
        let root = disk.root().display();
        if !stored.is_clean {
            self.notes.push(format!(
                "{root} was not shut down cleanly: its logs are shown as they would be after journal replay"
            ));
        }
        let corrupt = stored.corrupt_journal.iter();
        self.problems.extend(
            corrupt.map(|(file, at)| {
                format!("{root}/{file}: the journal is corrupt or missing at position {at}")
            }),
        );
    }

    /// Checks the directory as a whole: missing logs, and the metadata log.
    async fn check_directory(&mut self, disk: &Disk, stored: &StoredDir) {
        let root = disk.root().display();
        for (name, end) in stored.missing_logs() {
            self.problems.push(format!(
                "{root}/{name} is missing, but had records up to offset {end}; was it moved to another disk?"
            ));
        }
        match has_metadata(disk).await {
            Ok(false) if stored.meta.had_metadata_log => {
                self.problems.push(format!("{root}: the metadata log is missing"))
            }
            Ok(_) => {}
            Err(error) => self.problems.push(format!("{root}: {error}")),
        }
    }

    async fn check_log(&mut self, stored: &StoredDir, name: &str, left: usize) -> Result<(), DirError> {
        let log = stored.log(name).await?;
        let mut problems: Vec<_> =
            log.corrupt_files.iter().map(|file| format!("{name}/{file} is corrupt or missing")).collect();
        let mut batches = 0_u64;
        let mut records = 0_i64;
        let mut unnamed = 0;
        let scanned = log.scan(Offset::ZERO, |found| {
            match found {
                ScanItem::Batch { batch, .. } => {
                    batches += 1;
                    records += i64::from(batch.header.record_count);
                    self.bytes += batch.bytes.len() as u64;
                }
                // Records before the log start are deleted.
                ScanItem::Corrupt(range) if range.next <= log.start => {}
                ScanItem::Corrupt(_) if problems.len() >= PROBLEMS_MAX => unnamed += 1,
                ScanItem::Corrupt(range) => problems.push(describe_loss(&range)),
                ScanItem::Unfinished { file, position, bytes } => {
                    self.notes.push(describe_unfinished(file, position, bytes))
                }
            }
            self.meter.show(|| {
                format!("{} read; at {name}, {} left in its directory", size(self.bytes), count(left, "log"))
            });
            ControlFlow::Continue(())
        });
        let end = scanned.await?;
        if unnamed > 0 {
            problems.push(format!("{name} has {unnamed} more corrupt ranges"));
        }

        let state = if problems.is_empty() { "valid" } else { "corrupt" };
        self.logs.values(json!([name, log.start, end, batches, records, log.bytes(), state]));
        self.problems.extend(problems);
        self.verified += 1;
        Ok(())
    }
}

/// Returns whether the directory has a metadata log. Fails unless all its entries decode and apply.
async fn has_metadata(disk: &Disk) -> Result<bool, StoredMetadataError> {
    let Some(stored) = StoredMetadata::read(disk).await? else { return Ok(false) };
    stored.state(stored.last())?;
    Ok(true)
}
