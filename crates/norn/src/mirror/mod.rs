//! `norn mirror`. The cluster does the work and decides when a promotion is safe; a command asks, and reports.

mod report;
mod session;

use clap::{Args, Subcommand};
use norn_core::metadata::MirrorOptions;
use norn_core::mirror::api::{Answer, Command, MirrorStatus, TopicState};
use norn_env::clock::{self, Duration};
use serde_json::json;

use crate::columns::Format;
use crate::failed::Failed;
use crate::output::{note, printable, Meter};
use crate::target::Bootstrap;
use session::Session;

const POLL_PAUSE: Duration = Duration::from_millis(250);
/// What a promotion waits for is printed at most this often, since a lag changes all the time.
const WAITS_PAUSE: Duration = Duration::from_secs(1);
/// How long a dry run waits by default. It covers the time for which the source must not change.
const DRY_RUN_SECONDS: u32 = 15;
const PROMOTED: &str = "the topics are promoted and writable here; only the check for late records is left";

const CREATE_HELP: &str = "\
For TLS or SASL, leave out --from. Each broker then reads NAME.properties
in its mirror.config.dir, with bootstrap.servers and the other properties
of a Kafka client.

Example:
  norn mirror create old --from kafka-1:9092 --topics 'orders.*' --wait";

const PROMOTE_HELP: &str = "\
Stop the producers and consumers at the source first. The command waits until
nothing would be lost or repeated, and says what it waits for. If it is
interrupted, either all of the topics are promoted or none.";

#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Begin to copy topics from Kafka or another Norn, with the same offsets
    #[command(after_help = CREATE_HELP)]
    Create(CreateArgs),
    /// Show the topics of a mirror with their lag, and what fails or is skipped
    Status {
        /// The mirror [default: all]
        name: Option<String>,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        at: Bootstrap,
    },
    /// Stop copying, and let clients write to the topics here
    #[command(after_help = PROMOTE_HELP)]
    Promote(PromoteArgs),
    /// Forget a mirror whose topics are promoted; topics, offsets and ACLs stay
    Delete {
        /// The mirror
        name: String,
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
    /// Brokers of a source without TLS and SASL, as HOST:PORT, separated by commas
    #[arg(long, value_name = "ADDRESSES")]
    from: Option<String>,
    /// Copy the topics whose whole names match, also later ones
    #[arg(long, value_name = "REGEX")]
    topics: String,
    /// Copy the offsets of the groups whose whole names match; '' for none
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    groups: String,
    /// Copy all ACLs too
    #[arg(long)]
    acls: bool,
    /// Fetch at most this many bytes per second, on all brokers together
    #[arg(long, value_name = "BYTES")]
    rate: Option<u64>,
    /// Give these options to an existing mirror; its topics stay
    #[arg(long)]
    replace: bool,
    /// Check the source and show what would be copied, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Show progress until the records that the source has now are copied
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
    /// Only these topics [default: all]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Do not wait for the source, and lose what is not copied yet
    #[arg(long)]
    force: bool,
    /// Show what the promotion would wait for or lose, and change nothing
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
        MirrorCommand::Create(args) => create(args).await,
        MirrorCommand::Promote(args) => promote(args).await,
        MirrorCommand::Status { name: None, format, at } => {
            let mut session = Session::open(&at).await?;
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
            let mut session = Session::open(&at).await?;
            let status = only(session.ask(&Command::Status { name }).await?);
            Ok(format.either(|| json!(status), || report::status(&status)))
        }
        MirrorCommand::Delete { name, format, at } => {
            let mut session = Session::open(&at).await?;
            session.ask(&Command::Delete { name: name.clone() }).await?;
            Ok(format.either(|| json!({ "name": name }), || format!("deleted mirror {name}\n")))
        }
    }
}

fn only(mut answer: Answer) -> MirrorStatus {
    answer.mirrors.pop().unwrap_or_default()
}

async fn create(args: CreateArgs) -> Result<String, Failed> {
    let CreateArgs { name, from, topics, groups, acls, rate, replace, dry_run, wait, format, at } = args;
    let mut session = Session::open(&at).await?;
    let options = MirrorOptions { from, topics, groups, acls, rate };
    let mut status =
        only(session.ask(&Command::Create { name: name.clone(), options, replace, dry_run }).await?);
    let mut last = format!("mirror {name} is copying: `norn mirror status {name}` shows its lag");
    if dry_run {
        last = "each broker can use the source; this dry run has changed nothing".to_owned();
    } else if wait {
        status = catch_up(&mut session, &name).await?;
        last = format!("mirror {name} has caught up, and goes on copying");
    }
    Ok(format.either(|| json!(status), || format!("{}{last}\n", report::status(&status))))
}

/// Waits until the mirror has passed the source's end offsets as first measured. The end offsets of a busy
/// source keep moving.
async fn catch_up(session: &mut Session, name: &str) -> Result<MirrorStatus, Failed> {
    let mut meter = Meter::start();
    let mut first = None;
    loop {
        let status = only(session.ask(&Command::Status { name: Some(name.to_owned()) }).await?);
        if status.topics.iter().any(|topic| topic.state == TopicState::Halted) {
            return Err(Failed::because(format!("a topic has halted: see `norn mirror status {name}`")));
        }

        let left = report::is_measured(&status)
            .then(|| report::left(first.get_or_insert_with(|| status.clone()), &status));
        if left == Some(0) {
            return Ok(status);
        }
        meter.show(|| match (status.errors.first(), left) {
            (Some(error), _) => format!("waiting: {}", printable(error)),
            (None, Some(left)) => format!("{left} offsets are left to copy"),
            (None, None) => "waiting for the topics' leaders".to_owned(),
        });
        clock::sleep(POLL_PAUSE).await;
    }
}

async fn promote(args: PromoteArgs) -> Result<String, Failed> {
    let PromoteArgs { name, topics, force, dry_run, timeout, format, at } = args;
    let mut session = Session::open(&at).await?;
    let command = Command::Promote { name, topics, force, dry_run };
    let timeout = timeout.or(dry_run.then_some(DRY_RUN_SECONDS));
    let deadline = timeout.map(|seconds| clock::now() + Duration::from_secs(seconds.into()));
    let mut shown = String::new();
    let mut show_at = clock::now() + WAITS_PAUSE;
    loop {
        let answer = session.ask(&command).await?;
        let waits = answer
            .waits
            .iter()
            .map(|wait| format!("waiting: {}", printable(wait)))
            .collect::<Vec<_>>()
            .join("\n");
        if waits.is_empty() {
            return report::promotion(&only(answer), force, dry_run, format);
        }

        let topics = only(answer).topics;
        let is_promoted = !topics.is_empty()
            && topics.iter().all(|topic| matches!(topic.state, TopicState::Promoted | TopicState::Forced));
        let waits = if is_promoted { format!("{PROMOTED}\n{waits}") } else { waits };
        if deadline.is_some_and(|deadline| deadline <= clock::now()) {
            return Err(Failed::because(format!("timed out; repeat the command to go on\n{waits}")));
        }
        if waits != shown && show_at <= clock::now() {
            note(&waits);
            shown = waits;
            show_at = clock::now() + WAITS_PAUSE;
        }
        clock::sleep(POLL_PAUSE).await;
    }
}
