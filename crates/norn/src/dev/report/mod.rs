//! The report on an application: compares the history that the relays have seen with the logs of the cluster.
//!
//! The `recorder` queues frames, `decode` reads them, and the `recording` keeps the facts. The `examiner` has the `reader`
//! read each `log`, when a report is requested and before a topic is deleted. The pure rules in `producers`, `order`
//! and `consumers` then check five properties: no loss, no duplicate, order, atomicity and no skip. A violation that the
//! history proves is a finding. A violation that a correct application could also have caused is a doubt.

mod causes;
mod check;
mod consumers;
mod coverage;
mod decode;
mod evidence;
mod examiner;
mod findings;
mod log;
mod moment;
mod order;
mod producers;
mod quotas;
mod ranges;
mod reader;
mod recorder;
mod recording;
mod records;
#[cfg(test)]
mod tests;
mod traffic;
mod transactions;

use bytes::Bytes;
use norn_env::clock::{self, Duration};
use tokio::sync::{mpsc, oneshot};

pub use self::causes::FindingKind;
use self::coverage::Omission;
pub use self::decode::Source;
pub use self::examiner::Examiner;
use self::examiner::Job;
pub use self::findings::Report;
use self::moment::Moment;
pub use self::recorder::Pending;
use self::recorder::Recorder;
use crate::client::{Client, ClientError, retrying};

/// The jobs that wait for the examiner. Further callers wait for a free slot, within their deadline.
const JOBS_MAX: usize = 64;
/// How long a report may take, including its wait for other reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a DeleteTopics request waits while its topics are read. Clients' default timeouts are longer.
const DELETION_TIMEOUT: Duration = Duration::from_secs(8);

/// Records the traffic of one run, and requests reports on it from the [`Examiner`].
#[derive(Clone)]
pub struct Reporter {
    recorder: Recorder,
    jobs: mpsc::Sender<Job>,
}

impl Reporter {
    /// Starts recording. Reports need [`Examiner::serve`] to run.
    pub fn start() -> (Reporter, Examiner) {
        let recorder = Recorder::new();
        let (jobs, queue) = mpsc::channel(JOBS_MAX);
        let examiner = Examiner { recorder: recorder.clone(), queue };
        (Reporter { recorder, jobs }, examiner)
    }

    /// Excludes the records that the cluster already has from all reports.
    pub async fn skip_earlier_data(&self, client: &mut Client) -> Result<(), ClientError> {
        let ends = retrying(reader::TIMEOUT, async || reader::ends(client).await).await?;
        self.recorder.visit(move |recording| recording.earlier_ends = ends).await;
        Ok(())
    }

    /// Records a request that a client has sent, whether or not it will reach a node. The frame has no size prefix.
    pub fn request(&self, frame: &Bytes, source: Source) -> Pending {
        self.recorder.request(frame, source)
    }

    /// Identifies a new connection to this node.
    pub fn connected(&self, node: i32) -> Source {
        Source { node, connection: self.recorder.now() }
    }

    pub fn has_seen_client(&self) -> bool {
        self.recorder.has_seen_client()
    }

    /// If the frame is a DeleteTopics request, reads its topics, so that later reports can check them.
    pub async fn before_forwarding(&self, frame: &Bytes) {
        let topics = decode::topics_to_delete(frame);
        if topics.is_empty() {
            return;
        }
        let deadline = clock::now() + DELETION_TIMEOUT;
        let (done, finished) = oneshot::channel();
        let job = self.submit(Job::Preserve { topics, deadline, done }, finished);

        // A topic that was not read in time makes the report incomplete.
        let _either = clock::wait_until(deadline, job).await;
    }

    /// The current position in the history. It only rises, and 0 is the start of the run.
    pub fn checkpoint(&self) -> u64 {
        self.recorder.now().0
    }

    /// The report on the requests from a checkpoint on. A failure to read the cluster makes it incomplete.
    pub async fn since(&self, checkpoint: u64) -> Report {
        let (reply, replied) = oneshot::channel();
        let job = self.submit(Job::Report { since: Moment(checkpoint), reply }, replied);
        match clock::wait_until(clock::now() + REPORT_TIMEOUT, job).await {
            Ok(Some(report)) => report,
            _ => Report::omitting(Omission::TimedOut),
        }
    }

    async fn submit<T>(&self, job: Job, replied: oneshot::Receiver<T>) -> Option<T> {
        self.jobs.send(job).await.ok()?;
        replied.await.ok()
    }
}
