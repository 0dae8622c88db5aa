//! `norn mirror`. The cluster does the copying and decides when a promotion is safe. The commands only send requests and print
//! the results.

mod catch_up;
mod report;
mod session;

use clap::{Args, Subcommand};
use norn_core::metadata::MirrorOptions;
use norn_core::mirror::api::{Command, MirrorResponse, MirrorStatus, TopicState};
use norn_env::clock::{self, Duration};
use serde_json::json;

use crate::columns::{Format, count};
use crate::failed::Failed;
use crate::output::{note, printable};
use crate::target::Bootstrap;
use session::Session;

const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The minimum interval between reports of what a promotion is waiting for. The lag in these reports changes constantly.
const WAITS_PAUSE: Duration = Duration::from_secs(1);
/// The default timeout of a dry run. It covers the period in which a promotion requires the source to stay unchanged.
const DRY_RUN_SECONDS: u32 = 15;
/// The number of retries of the pre-migration check while it reports errors. A leader election at the source causes brief errors.
const CHECK_REPEATS: usize = 5;
const CHECK_PAUSE: Duration = Duration::from_secs(1);
const PROMOTED: &str = "the topics are promoted and writable here; only the check for late records is left";

const CREATE_HELP: &str = "\
For TLS or SASL, leave out --from. Each broker then reads NAME.properties
in its mirror.config.dir, with bootstrap.servers and the other properties
of a Kafka client.

The command lists the differences: things that the migration would omit,
change or make less safe. --dry-run and --wait fail until all are accepted.

Example:
  norn mirror create old --from kafka-1:9092 --topics 'orders.*' --wait";

const PROMOTE_HELP: &str = "\
Stop the producers and consumers at the source first. The command waits until
nothing would be lost or duplicated, and shows what it waits for. If it is
interrupted, either all of the topics are promoted or none. It fails if a
difference of these topics is not accepted.";

const ACCEPT_HELP: &str = "\
`norn mirror status` lists the differences with their names. Once accepted,
a difference no longer blocks a promotion or shows in health checks.

Example:
  norn mirror accept old taken:orders 'replicas:*'";

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Start copying topics from Kafka or another Norn cluster, with the same offsets
    #[command(after_help = CREATE_HELP)]
    Create(Box<CreateArgs>),
    /// Show a mirror's topics with their lag, errors and skipped items
    Status {
        /// The mirror [default: all]
        name: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Accept differences: things that the migration would omit, change or make less safe
    #[command(after_help = ACCEPT_HELP)]
    Accept {
        /// The mirror
        name: String,
        /// Names of differences, or 'KIND:*' for all current differences of a kind
        #[arg(value_name = "DIFFERENCE", required = true)]
        incompatibilities: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Stop copying, and make the topics writable on this cluster
    #[command(after_help = PROMOTE_HELP)]
    Promote(PromoteArgs),
    /// Resume copying topics that were promoted and then deleted on this cluster
    Recopy {
        /// The mirror
        name: String,
        /// The topics
        #[arg(value_name = "TOPIC", required = true)]
        topics: Vec<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Delete a mirror whose topics are promoted; its topics, offsets and ACLs are kept
    Delete {
        /// The mirror
        name: String,
        /// Delete the mirror even if differences are not accepted
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// A name for the mirror
    name: String,
    /// Bootstrap servers of a source without TLS or SASL, as comma-separated HOST:PORT
    #[arg(long, value_name = "ADDRESSES")]
    from: Option<String>,
    /// Copy the topics whose whole name matches, including topics created later
    #[arg(long, value_name = "REGEX")]
    topics: String,
    /// Copy the offsets of groups whose whole name matches; '' for none
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    groups: String,
    /// Exclude topics whose whole name matches; '' for none [default: '__.*', or the existing mirror's]
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// Exclude groups whose whole name matches [default: none, or the existing mirror's]
    #[arg(long, value_name = "REGEX")]
    exclude_groups: Option<String>,
    /// Accept the named difference, or all current differences of a kind with 'KIND:*'; may be repeated
    #[arg(long, value_name = "DIFFERENCE")]
    accept: Vec<String>,
    /// Copy all ACLs too
    #[arg(long)]
    acls: bool,
    /// Maximum bytes per second to fetch, summed over all brokers
    #[arg(long, value_name = "BYTES")]
    rate: Option<u64>,
    /// Replace the options of an existing mirror; its topics are kept
    #[arg(long)]
    replace: bool,
    /// Check the source and show what would be copied, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Wait and show progress until the source's current records are copied
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// The mirror
    name: String,
    /// Promote only these topics [default: all]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Do not wait for the source; records that are not copied yet are lost
    #[arg(long)]
    force: bool,
    /// Accept the named difference, or all current differences of a kind with 'KIND:*'; may be repeated
    #[arg(long, value_name = "DIFFERENCE", conflicts_with = "force")]
    accept: Vec<String>,
    /// Show what the promotion would wait for or lose, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Give up after this time [default: never, or 15 for a dry run]
    #[arg(long, value_name = "SECONDS", conflicts_with = "force")]
    timeout: Option<u32>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    at: Bootstrap,
}

pub(crate) async fn run(command: MirrorCommand) -> Result<String, Failed> {
    match command {
        MirrorCommand::Create(args) => create(*args).await,
        MirrorCommand::Promote(args) => promote(args).await,
        MirrorCommand::Status { name: None, format, at } => {
            let mut session = Session::open(&at, format).await?;
            let all = session.ask(&Command::Status { name: None }).await?.mirrors;
            let text = || {
                if all.is_empty() {
                    "this cluster has no mirrors\n".to_owned()
                } else {
                    all.iter().map(report::status).collect::<Vec<_>>().join("\n")
                }
            };
            Ok(format.either(|| json!(all), text))
        }
        MirrorCommand::Status { name, format, at } => {
            let mut session = Session::open(&at, format).await?;
            let status = only(session.ask(&Command::Status { name }).await?);
            Ok(report::output(&status, format, ""))
        }
        MirrorCommand::Accept { name, incompatibilities, format, at } => {
            let mut session = Session::open(&at, format).await?;
            let status = only(session.ask(&Command::Accept { name, incompatibilities }).await?);
            Ok(format.either(|| json!(status), || report::acceptance(&status)))
        }
        MirrorCommand::Recopy { name, topics, format, at } => {
            let mut session = Session::open(&at, format).await?;
            session.ask(&Command::Recopy { name: name.clone(), topics: topics.clone() }).await?;
            let text = || {
                format!(
                    "mirror {name} copies {} again, if the mirror's patterns match\n",
                    count(topics.len(), "topic")
                )
            };
            Ok(format.either(|| json!({ "name": name, "topics": topics }), text))
        }
        MirrorCommand::Delete { name, force, format, at } => {
            let mut session = Session::open(&at, format).await?;
            let last = only(session.ask(&Command::Delete { name: name.clone(), force }).await?);
            Ok(report::deletion(&name, last, format))
        }
    }
}

fn only(mut response: MirrorResponse) -> MirrorStatus {
    response.mirrors.pop().unwrap_or_default()
}

async fn create(args: CreateArgs) -> Result<String, Failed> {
    let CreateArgs {
        name,
        from,
        topics,
        groups,
        exclude_topics,
        exclude_groups,
        accept,
        acls,
        rate,
        replace,
        dry_run,
        wait,
        format,
        at,
    } = args;
    let mut session = Session::open(&at, format).await?;
    let options = MirrorOptions { from, topics, groups, acls, rate };
    let command = Command::Create {
        name: name.clone(),
        options,
        replace,
        dry_run,
        exclude_topics,
        exclude_groups,
        accept,
    };
    let requested_at = clock::now();
    let mut status = if dry_run {
        check(&mut session, &command, format).await?
    } else {
        only(session.ask(&command).await?)
    };
    if !dry_run && !wait {
        let last = format!("mirror {name} is copying: `norn mirror status {name}` shows its lag\n");
        return Ok(report::output(&status, format, &last));
    }
    if wait {
        status = catch_up::wait(&mut session, &status, requested_at, format).await?;
    }

    if let Some(open) = status.unaccepted() {
        let state = if dry_run { "This dry run has changed nothing" } else { "The mirror continues copying" };
        let error = format!(
            "{open}. {state}. Fix each cause, or repeat the command and accept each difference by name, \
             as in --accept {}",
            open.example()
        );
        return Err(report::failure(&status, format, &error));
    }
    let last = if dry_run {
        "each broker can use the source; this dry run has changed nothing\n".to_owned()
    } else {
        format!("mirror {name} has caught up, and continues copying\n")
    };
    Ok(report::output(&status, format, &last))
}

/// Sends a dry run of the create command. A persistent error fails the dry run, because part of the source was then not checked.
async fn check(session: &mut Session, command: &Command, format: Format) -> Result<MirrorStatus, Failed> {
    let mut repeats = 0;
    loop {
        let status = only(session.ask(command).await?);
        let Some(error) = status.errors.first() else { return Ok(status) };
        if repeats == CHECK_REPEATS {
            return Err(report::failure(&status, format, &format!("the check is incomplete: {error}")));
        }
        repeats += 1;
        clock::sleep(CHECK_PAUSE).await;
    }
}

async fn promote(args: PromoteArgs) -> Result<String, Failed> {
    let PromoteArgs { name, topics, force, accept, dry_run, timeout, format, at } = args;
    let mut session = Session::open(&at, format).await?;
    let command = Command::Promote { name, topics, force, dry_run, accept };
    let timeout = timeout.or(dry_run.then_some(DRY_RUN_SECONDS));
    let deadline = timeout.map(|seconds| clock::now() + Duration::from_secs(seconds.into()));
    let mut shown = String::new();
    let mut show_at = clock::now() + WAITS_PAUSE;
    loop {
        let response = session.ask(&command).await?;
        let waits = response
            .waits
            .iter()
            .map(|wait| format!("waiting: {}", printable(wait)))
            .collect::<Vec<_>>()
            .join("\n");
        if waits.is_empty() {
            return report::promotion(&only(response), force, dry_run, format);
        }

        let topics = only(response).topics;
        let is_promoted = !topics.is_empty()
            && topics.iter().all(|topic| matches!(topic.state, TopicState::Promoted | TopicState::Forced));
        let waits = if is_promoted { format!("{PROMOTED}\n{waits}") } else { waits };
        if deadline.is_some_and(|deadline| deadline <= clock::now()) {
            return Err(Failed::because(format!("timed out; repeat the command to continue\n{waits}")));
        }
        if waits != shown && show_at <= clock::now() {
            note(&waits);
            shown = waits;
            show_at = clock::now() + WAITS_PAUSE;
        }
        clock::sleep(POLL_PAUSE).await;
    }
}
