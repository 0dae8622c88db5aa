//! `norn topic consume`: prints the records of topics, alone or as a member of a group.

mod batches;
mod fetcher;
mod filter;
mod member;
mod printer;
mod reader;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use clap::Args;
use norn_core::acl::Operation;
use norn_env::clock::Duration;
use norn_env::task::{self, Shutdown};

use crate::client::offsets::Isolation;
use crate::client::offsets::Offsets;
use crate::client::{Leaders, committed, retrying, while_silent};
use crate::failed::Failed;
use crate::interrupt;
use crate::position::Position;
use crate::record_format::RecordFormat;
use crate::target::Bootstrap;
use fetcher::Fetcher;
use filter::Filter;
use member::Member;
use printer::{Layout, Printer};
use reader::{Ended, Range, Reader};

/// The text for a null key or value, as in kcat.
const NULL: &str = "NULL";

pub const EXAMPLES: &str = "\
Examples:
  # All records, and new ones until Ctrl-C
  norn topic consume orders
  # The last ten of each partition, with offsets, keys and headers
  norn topic consume orders --from -10 -e --json
  # The records of one hour
  norn topic consume orders --from 2h --until 1h
  # The history of one key, with its tombstones
  norn topic consume orders -e --key alice -Z -f '%p %o %s\\n'
  # The next hundred of this group
  norn topic consume orders --group audit -n 100";

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Topics to read
    #[arg(required = true)]
    topics: Vec<String>,
    /// Where to start reading; with --group, this applies only to partitions without a committed offset
    #[arg(long, value_name = "POSITION", default_value = "start", value_parser = Position::of_argument, allow_hyphen_values = true)]
    from: Position,
    /// Stop before this position, and exit once every partition has reached it
    #[arg(long, value_name = "POSITION", value_parser = Position::of_argument, allow_hyphen_values = true)]
    until: Option<Position>,
    /// Exit at the current end of the partitions, instead of waiting for new records
    #[arg(long, short)]
    exit_at_end: bool,
    /// Exit after this many records
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Partitions, separated by commas [default: all]
    #[arg(long, short, value_name = "N", value_delimiter = ',', conflicts_with = "group")]
    partition: Vec<i32>,
    /// Join this group, read the assigned partitions, and commit the offsets of the printed records
    #[arg(long, short, value_name = "NAME")]
    group: Option<String>,
    /// Skip the records of aborted transactions, and wait for open transactions to end
    #[arg(long)]
    read_committed: bool,
    /// Print the key and this separator before each value; \t means a tab
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with = "json", value_parser = super::separator::parse)]
    key_separator: Option<String>,
    #[command(flatten)]
    filter: Filter,
    /// Print each record in this format
    #[arg(long, short, conflicts_with_all = ["json", "key_separator"])]
    format: Option<RecordFormat>,
    /// Print a null key, and the null value of a tombstone, as NULL or as this text [default: NULL on a terminal, otherwise empty]
    #[arg(long, short = 'Z', value_name = "TEXT", num_args = 0..=1, require_equals = true, default_missing_value = NULL, conflicts_with = "json")]
    null: Option<String>,
    /// Print each record as JSON, with partition, offset, timestamp, key and headers
    #[arg(long)]
    json: bool,
    /// How long to keep retrying while a partition cannot be read
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u32,
    #[command(flatten)]
    at: Bootstrap,
}

impl ConsumeArgs {
    fn layout(&self) -> Layout {
        if self.json {
            return Layout::Json;
        }

        // `produce --tombstones` reads an empty value from a pipe as a tombstone, and would read NULL as a value.
        let default_null = if io::stdout().is_terminal() { NULL } else { "" };
        let null = self.null.as_deref().unwrap_or(default_null).to_owned();
        let format = self.format.clone().unwrap_or_else(|| RecordFormat::line(self.key_separator.as_deref()));
        Layout::Text { format, null }
    }
}

pub(super) async fn run(args: &ConsumeArgs) -> Result<String, Failed> {
    let timeout = Duration::from_secs(args.timeout.into());
    let mut client = args.at.connect_within(timeout).await?;
    let topics: BTreeSet<_> = args.topics.iter().cloned().collect();
    let leaders = while_silent(timeout, async || {
        Leaders::read(&mut client, topics.iter().map(String::as_str), Operation::Read).await
    })
    .await?;
    let mut partitions = BTreeSet::new();
    for topic in &topics {
        partitions.extend(leaders.select(topic, &args.partition)?);
    }

    let range = Range { from: args.from, until: args.until, exit_at_end: args.exit_at_end };
    let isolation = if args.read_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
    let fetcher = Fetcher::new(client, topics.clone(), leaders, isolation, timeout);
    let printer = Printer::new(args.layout(), args.filter.clone(), args.count);
    let mut reader = Reader::new(fetcher, printer, range);
    let (_watch, mut interrupted) = interrupt::catch()?;
    if let Some(group) = &args.group {
        let mut member = Member::new(args.at.connect_within(timeout).await?, group, topics, timeout);
        let read = read_in_group(&mut reader, &mut member, &mut interrupted).await;
        member.leave(read.is_err()).await;
        return read.map(|()| String::new());
    }
    reader.assign(&partitions, Offsets::new(), None).await?;

    let (_never, mut rebalance) = task::shutdown();
    while reader.read(&mut interrupted, &mut rebalance).await? == Ended::Changed {
        if args.partition.is_empty() && !range.is_limited() {
            reader.add_new_partitions();
        }
    }
    Ok(String::new())
}

/// Consumes as a group member, and rejoins the group after each rebalance.
async fn read_in_group(
    reader: &mut Reader,
    member: &mut Member,
    interrupted: &mut Shutdown,
) -> Result<(), Failed> {
    loop {
        let (committer, partitions) = norn_env::select! {
            () = interrupted.signaled() => return Ok(()),
            joined = member.join() => joined?,
        };
        let (trigger, mut rebalance) = task::shutdown();
        let generation = async {
            let Fetcher { client, timeout, .. } = &mut reader.fetcher;
            let committed = retrying(*timeout, async || committed(client, &committer.group).await).await?;
            reader.assign(&partitions, committed, Some(committer)).await?;
            let ended = reader.read(interrupted, &mut rebalance).await;
            let committed = reader.commit().await;
            let ended = ended?;
            committed?;
            Ok::<Ended, Failed>(ended)
        };
        let ended = norn_env::select! {
            ended = generation => ended?,
            never = member.keep_alive(&trigger) => match never {},
        };
        if ended == Ended::Done {
            return Ok(());
        }
    }
}
