//! `norn log`: reads partition logs from the disk of a stopped node, including the writes that journal replay would restore. The
//! commands are read-only.

mod directory;
mod dump;
mod transactions;
mod verify;

use clap::Subcommand;

use crate::failed::Failed;
use dump::DumpArgs;
use verify::VerifyArgs;

const DUMP_HELP: &str = "\
Examples:
  norn log dump /var/lib/norn/orders-0
  norn log dump /var/lib/norn/orders-0 --records --from 1500 --until 1600";

const VERIFY_HELP: &str = "\
It reads each batch, and checks its CRC, its offsets and its leader epoch. It
also checks the journal, the checkpoints and the metadata log. The exit status
is 1 if anything is corrupt or missing.

Example:
  norn log verify /disk1/norn /disk2/norn";

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Print the batches of a partition, or their records
    #[command(after_help = DUMP_HELP)]
    Dump(DumpArgs),
    /// Find corrupt and missing records
    #[command(after_help = VERIFY_HELP)]
    Verify(VerifyArgs),
}

pub(crate) async fn run(command: LogCommand) -> Result<String, Failed> {
    match command {
        LogCommand::Dump(requested) => dump::run(&requested).await,
        LogCommand::Verify(requested) => verify::run(&requested).await,
    }
}
