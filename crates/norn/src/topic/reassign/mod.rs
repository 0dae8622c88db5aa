//! `norn topic reassign`: changes replication factors, moves partitions, and cancels their moves (KIP-455). The cluster does the work.
//! The command starts the moves, and reports their progress until they end.

mod plan;
mod progress;
mod throttle;

use clap::{ArgGroup, Args};
use norn_core::acl::Operation;
use norn_core::throttle::MOVE_RATE;
use norn_env::task::Shutdown;
use serde_json::json;

use crate::client::{Client, ClientError};
use crate::columns::{Columns, count};
use crate::failed::Failed;
use crate::output::{print, size};
use crate::preview::{Preview, check_cluster_grant};
use crate::replicas::{self, named};
use crate::target::Bootstrap;
use crate::{interrupt, units};
use plan::Plan;
use progress::Ended;
use throttle::Throttle;

pub const HELP: &str = "\
The old replicas are deleted only once the new ones are in sync. If this command
is interrupted, the moves continue: repeat it to wait for them, or cancel them.

--throttle sets the cluster's reassignment.rate, and restores it at the end.
With that flag, Ctrl-C cancels the moves, so that they never run unthrottled.

Examples:
  norn topic reassign orders --replication-factor 3 --dry-run
  norn topic reassign orders --partition 0 --replicas 4,2,3 --throttle 50MB
  norn topic reassign orders --cancel";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true)))]
pub(crate) struct ReassignArgs {
    /// Topics to change
    #[arg(required = true)]
    topics: Vec<String>,
    /// Partitions, separated by commas [default: all]
    #[arg(long, short, value_name = "N", value_delimiter = ',')]
    partition: Vec<i32>,
    /// The new number of replicas; the brokers are chosen by rack and load
    #[arg(long, short, value_name = "N", group = "change", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// The new brokers, separated by commas; the first is the preferred leader
    #[arg(long, value_name = "ID", value_delimiter = ',', group = "change")]
    replicas: Vec<i32>,
    /// Cancel the moves in progress, and return to the former replicas
    #[arg(long, group = "change")]
    cancel: bool,
    /// The bytes per second that each broker may send and receive for the moves, such as 50MB
    #[arg(long, value_name = "RATE", value_parser = rate, conflicts_with_all = ["cancel", "no_wait"])]
    throttle: Option<u64>,
    /// Exit once the moves have started; `norn node list` shows them
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &ReassignArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    client.brokers().await?;
    let selected = replicas::read(&mut client, &args.topics, &args.partition).await?;
    check_cluster_grant(&mut client, Operation::Alter, "could not reassign the partitions").await?;
    let plan = match args.replication_factor {
        Some(factor) => plan::with_factor(&mut client, &selected, factor.into()).await?,
        None if args.cancel => plan::cancellation(&selected),
        None => plan::to_brokers(&mut client, &selected, &args.replicas).await?,
    };

    let preview = args.preview;
    if plan.is_empty() {
        let text = if args.cancel {
            "no move is in progress\n"
        } else {
            "the partitions already have these replicas\n"
        };
        return Ok(preview.report(|| json!({ "moves": [] }), || text.to_owned()));
    }
    let throttle = match args.throttle {
        Some(rate) => Some(Throttle::prepare(&mut client, &plan, rate).await?),
        None => None,
    };

    let (columns, bytes) = table(&mut client, &plan).await;
    let partitions = count(plan.len(), "partition");
    let rate = match args.throttle {
        Some(rate) => Some(rate),
        None => throttle::cluster_rate(&mut client).await.ok().flatten(),
    };
    let limit = rate.map_or(String::new(), |rate| format!(", at up to {}/s per broker", size(rate)));
    let summary = if args.cancel {
        format!("{} the move of {partitions}", preview.verb("cancel", "cancelling"))
    } else {
        format!("{} {partitions}: {bytes} to copy{limit}", preview.verb("move", "moving"))
    };
    if !preview.format.json {
        print(&format!("{columns}{summary}\n"));
    }

    let is_awaited = !preview.dry_run && !args.no_wait;
    if !preview.dry_run {
        execute(&mut client, args, &plan, throttle).await?;
    }
    let object = || json!({ "moves": columns.to_json(), "rate": rate, "done": is_awaited });
    Ok(preview
        .report(object, || if is_awaited { format!("done with {partitions}\n") } else { String::new() }))
}

/// Returns the table of the moves, and the total size that they copy.
async fn table(client: &mut Client, plan: &Plan) -> (Columns, String) {
    let left = progress::bytes_left(client, plan).await;
    let mut columns = Columns::new(&["TOPIC", "PARTITION", "FROM", "TO", "BYTES"]);
    for (partition, planned) in plan {
        columns.values(json!([
            partition.0,
            partition.1,
            planned.present.original(),
            planned.target,
            left.get(partition)
        ]));
    }
    (columns, progress::total(&left, plan))
}

async fn execute(
    client: &mut Client,
    args: &ReassignArgs,
    plan: &Plan,
    throttle: Option<Throttle>,
) -> Result<(), Failed> {
    let (_watch, mut interrupted) = interrupt::catch()?;
    let Some(throttle) = throttle else { return start_and_wait(client, args, plan, &mut interrupted).await };

    // The rate must be restored even if the terminal closes.
    crate::serve::signals::ignore_hangup();
    let mut outcome = throttle.set(client).await.map_err(Failed::from);
    if outcome.is_ok() {
        outcome = start_and_wait(client, args, plan, &mut interrupted).await;
    }
    match (outcome, throttle.restore(client).await) {
        (Err(first), Err(second)) => {
            Err(Failed::because(format!("{}\nerror: {}", first.error, second.error)))
        }
        (outcome, restored) => outcome.and(restored),
    }
}

async fn start_and_wait(
    client: &mut Client,
    args: &ReassignArgs,
    plan: &Plan,
    interrupted: &mut Shutdown,
) -> Result<(), Failed> {
    let targets =
        plan.iter().map(|(partition, planned)| (partition, (!args.cancel).then_some(&planned.target[..])));
    let rejections = replicas::reassign(client, &targets.collect::<Vec<_>>()).await?;
    let rejected = rejections.partitions();
    let mut started = plan.clone();
    started.retain(|partition, _| !rejected.contains(partition));
    let mut errors = rejections.errors("could not move");

    if !args.no_wait && !started.is_empty() {
        match progress::wait(client, &started, interrupted).await? {
            Ended::Done => errors.extend(check_outcome(client, args, &started).await?),
            Ended::Interrupted if args.throttle.is_some() => {
                let cancellations: Vec<_> = started.keys().map(|partition| (partition, None)).collect();
                errors.extend(
                    replicas::reassign(client, &cancellations).await?.errors("could not cancel the move of"),
                );
                errors.push(problem("interrupted: the unfinished moves are cancelled".to_owned()));
            }
            Ended::Interrupted => {
                errors.push(problem(
                    "interrupted: the moves continue; repeat the command, or use --cancel".to_owned(),
                ));
            }
        }
    }
    ClientError::partial(String::new(), errors)?;
    Ok(())
}

/// Returns an error if a move has ended with other replicas than its target.
async fn check_outcome(
    client: &mut Client,
    args: &ReassignArgs,
    plan: &Plan,
) -> Result<Option<ClientError>, ClientError> {
    let outcome = replicas::read(client, &args.topics, &args.partition).await?;
    let missed = plan.iter().filter(|(partition, planned)| {
        outcome.get(*partition).is_none_or(|replicas| !planned.is_reached_by(&replicas.original()))
    });
    let names = named(missed.map(|(partition, _)| partition));
    Ok((!names.is_empty())
        .then(|| problem(format!("another client has cancelled or changed the move of {names}"))))
}

fn problem(text: String) -> ClientError {
    ClientError::Unhealthy { problems: vec![text] }
}

fn rate(text: &str) -> Result<u64, String> {
    let plain = units::plain_value(MOVE_RATE, text).map_err(|error| error.to_string())?;
    let rate = plain.parse::<u64>().ok().filter(|rate| *rate > 0);
    rate.ok_or_else(|| "expected a positive number of bytes per second, such as 50MB".to_owned())
}
