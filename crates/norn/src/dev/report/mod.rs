//! The report on an application: compares the traffic that the relays have seen with the logs of the healed cluster.
//!
//! The `recorder` queues frames, `decode` reads them, and the `ledger` keeps the facts. At the end the `reader` reads
//! each `log`, and the pure rules in `producers` and `consumers` derive the `findings`. Wherever a correct
//! application could have caused the same traffic, the rules report nothing.

mod consumers;
mod decode;
mod findings;
mod ledger;
mod log;
mod producers;
mod quotas;
mod ranges;
mod reader;
mod recorder;
#[cfg(test)]
mod tests;

use norn_env::clock::{self, Duration, Instant};
use norn_protocol::ErrorCode;

pub use self::findings::Report;
use self::findings::{Finding, Omission};
use self::ledger::Ledger;
use self::log::Topic;
use self::quotas::Quotas;
use self::reader::ReadError;
pub use self::recorder::{Pending, Recorder};
use crate::client::{retrying, Client, ClientError};

/// How long the report reads logs. The rest stays unchecked.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a topic must stay unchanged before records that were sent with `acks=0` count as missing.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// Ends the recording, and compares it with the cluster. A failure to read the cluster makes the report incomplete.
pub async fn compare(recorder: &Recorder, client: &mut Client) -> Report {
    let mut report = Report::default();
    let Some(ledger) = recorder.finish().await else {
        report.omit(Omission::NoRecording);
        return report;
    };
    for omission in &ledger.omissions {
        report.omit(omission.clone());
    }

    // Transactions come first, because their timeouts keep running.
    if let Err(error) = check_transactions(&ledger, client, &mut report).await {
        report.omit(Omission::Unreadable(error.to_string()));
    }
    if ledger.topics.is_empty() {
        return report;
    }

    let quotas = Quotas::lift(client).await;
    match check_topics(&ledger, client, &quotas, &mut report).await {
        Ok(()) => {}
        Err(ReadError::Throttled(topic)) => report.omit(Omission::Throttled(topic)),
        Err(ReadError::Client(error)) => report.omit(Omission::Unreadable(error.to_string())),
    }
    quotas.restore(client).await;
    report
}

async fn check_transactions(
    ledger: &Ledger,
    client: &mut Client,
    report: &mut Report,
) -> Result<(), ClientError> {
    let unfinished = ledger.unfinished_transactions();
    if unfinished.is_empty() {
        return Ok(());
    }
    let ongoing = retrying(reader::TIMEOUT, async || reader::ongoing_transactions(client).await).await?;
    for id in unfinished.intersection(&ongoing) {
        report.add(Finding::open_transaction(id));
    }
    Ok(())
}

async fn check_topics(
    ledger: &Ledger,
    client: &mut Client,
    quotas: &Quotas,
    report: &mut Report,
) -> Result<(), ReadError> {
    let deadline = clock::now() + READ_TIMEOUT;
    let topics = retrying(reader::TIMEOUT, async || reader::topics(client).await).await?;
    if ledger.has_unlisted_topic(&topics) {
        report.omit(Omission::Unlisted);
    }
    for topic in topics.iter().filter(|topic| ledger.is_checked(topic)) {
        match check_topic(ledger, topic, client, quotas, deadline, report).await {
            Err(ReadError::Client(error)) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                report.omit(Omission::DeniedTopic(topic.name.clone()));
            }
            result => result?,
        }
    }
    Ok(())
}

async fn check_topic(
    ledger: &Ledger,
    topic: &Topic,
    client: &mut Client,
    quotas: &Quotas,
    deadline: Instant,
    report: &mut Report,
) -> Result<(), ReadError> {
    let mut attempts = ledger.attempts(topic);
    let mut logs = ledger.empty_logs(topic);
    reader::read_on(client, topic, &mut logs, deadline, quotas.is_lifted).await?;

    // Nothing tells when a node has processed a request with `acks=0`.
    while producers::may_be_in_flight(&attempts, &logs) {
        let before = log::record_count(&logs);
        clock::sleep(QUIET_PERIOD).await;
        reader::read_on(client, topic, &mut logs, deadline, quotas.is_lifted).await?;
        if log::record_count(&logs) == before {
            break;
        }
    }
    if quotas.may_delay_writes() && producers::may_be_in_flight(&attempts, &logs) {
        attempts.retain(|attempt| attempt.acks != 0);
        report.omit(Omission::Delayed(topic.name.clone()));
    }
    if logs.values().any(|log| !log.is_at_end) {
        report.omit(Omission::PartlyRead(topic.name.clone()));
    }

    producers::check(&topic.name, &attempts, &logs, report);
    if ledger.knows_consumers {
        for group in ledger.committing_groups(topic) {
            match reader::committed(client, group).await {
                Ok(committed) => consumers::check(ledger, group, &committed, topic, &logs, report),
                Err(error) if error.code() == Some(ErrorCode::GroupAuthorizationFailed) => {
                    report.omit(Omission::DeniedGroup(group.to_owned()));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}
