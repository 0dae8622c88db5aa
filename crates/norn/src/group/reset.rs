//! `norn group reset-offsets`.

use std::collections::BTreeSet;

use clap::Args;
use norn_core::acl::Operation;
use serde_json::json;

use super::{read, start_offsets, topic_with_partitions};
use crate::client::offsets::{self, Isolation, Offsets};
use crate::client::{Client, ClientError, Committer, Leaders, Partition, through_failover};
use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{printable, warn};
use crate::position::Position;
use crate::preview::check_readable;
use crate::target::Bootstrap;

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// The group
    group: String,
    /// The position from which the group reads next
    #[arg(long, value_name = "POSITION", value_parser = Position::of_argument, allow_hyphen_values = true)]
    #[arg(required_unless_present = "shift_by", conflicts_with = "shift_by")]
    to: Option<Position>,
    /// Add this number to each committed offset; a negative number moves back
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// A topic, or some of its partitions; may be repeated [default: all partitions with a committed offset]
    #[arg(long, short, value_name = "NAME[:0,1]", value_parser = topic_with_partitions)]
    topic: Vec<(String, Vec<i32>)>,
    /// If the group does not exist, create it as a share group
    #[arg(long)]
    share: bool,
    /// Show the new offsets without committing them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &ResetArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    let name = args.group.as_str();
    let group = read::one(&mut client, name, Operation::Read).await?;
    let what = format!("could not reset the offsets of group {name}");
    group.check_empty(&what)?;
    if args.share && group.exists() && !group.is_share() {
        return Err(Failed::because(format!(
            "group {} is not a share group: leave out --share",
            printable(name)
        )));
    }

    let partitions = partitions(&mut client, args, &group.committed).await?;
    if partitions.is_empty() {
        return Err(Failed::because(format!(
            "group {} has no committed offsets: name its topics with --topic",
            printable(name)
        )));
    }

    if args.dry_run {
        group.check_grant(name, Operation::Read, &what)?;
        let topics = partitions.iter().map(|(topic, _)| topic.as_str()).collect();
        check_readable(&mut client, &topics, &what).await?;
    }

    let position = args.to.unwrap_or(Position::Start);
    let located = through_failover(async || {
        offsets::locate(&mut client, &partitions, position, Isolation::ReadUncommitted).await
    })
    .await?;
    let mut offsets = Offsets::new();
    let mut columns = Columns::new(&["TOPIC", "PARTITION", "COMMITTED", "NEW", "LAG"]);
    for (partition, at) in located {
        let committed = group.committed.get(&partition).copied();
        let (topic, index) = &partition;
        let wanted = match (args.shift_by, committed) {
            (None, _) => at.offset,
            (Some(shift), Some(committed)) => committed.saturating_add(shift),
            (Some(_), None) => {
                return Err(Failed::because(format!(
                    "{topic}-{index} has no committed offset to shift: use --to"
                )));
            }
        };
        let new = at.nearest(wanted);
        if new != wanted {
            warn(&format!(
                "{topic}-{index} has the offsets {} to {}, so {new} is used instead of {wanted}",
                at.start, at.end
            ));
        }
        columns.values(json!([topic, index, committed, new, at.end - new]));
        offsets.insert(partition, new);
    }
    if !args.dry_run {
        let is_share = args.share || group.is_share();
        through_failover(async || store(&mut client, name, is_share, &offsets).await).await?;
    }

    let verb = if args.dry_run { "would reset" } else { "reset" };
    let offsets = count(offsets.len(), "offset");
    Ok(args
        .format
        .either(|| columns.to_json(), || format!("{columns}{verb} {offsets} of group {}\n", printable(name))))
}

async fn store(
    client: &mut Client,
    name: &str,
    is_share: bool,
    offsets: &Offsets,
) -> Result<(), ClientError> {
    if is_share {
        start_offsets::set(client, name, offsets).await
    } else {
        Committer::outside(name).commit(client, offsets).await
    }
}

async fn partitions(
    client: &mut Client,
    args: &ResetArgs,
    committed: &Offsets,
) -> Result<BTreeSet<Partition>, ClientError> {
    if args.topic.is_empty() {
        let existing = Leaders::of_existing(client, committed.keys().map(|(topic, _)| topic.as_str()))
            .await?
            .partitions();
        return Ok(existing.into_iter().filter(|partition| committed.contains_key(partition)).collect());
    }
    let leaders =
        Leaders::read(client, args.topic.iter().map(|(topic, _)| topic.as_str()), Operation::Read).await?;
    let mut partitions = BTreeSet::new();
    for (topic, indexes) in &args.topic {
        partitions.extend(leaders.select(topic, indexes)?);
    }
    Ok(partitions)
}
