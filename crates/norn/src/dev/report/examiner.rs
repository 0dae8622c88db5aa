//! Reads the cluster for reports, and before topics are deleted.
//!
//! The examiner owns its queue of jobs, which the relays, the control port and the run fill through a `Reporter`. It
//! runs one job at a time, since each may raise and restore the same quota. A job whose caller has left is skipped, or
//! else finished. The examiner ends with its cluster, and waiting callers then get an incomplete report.

use std::convert::Infallible;

use norn_env::clock::{self, Duration, Instant};
use norn_protocol::ErrorCode;
use tokio::sync::{mpsc, oneshot};

use super::check::{self, Check, Plan};
use super::coverage::Omission;
use super::evidence::{Incident, Incidents};
use super::findings::Report;
use super::log::{self, Reading, Topic};
use super::moment::{Moment, Window};
use super::quotas::Quotas;
use super::reader::{self, ReadError};
use super::recorder::Recorder;
use super::recording::Recording;
use super::traffic::TopicKey;
use crate::client::{Client, ClientError, retrying};
use crate::dev::cluster::Nodes;
use crate::dev::faults::{Kind, Schedule, SharedSchedule};

/// How long a report reads logs. The rest stays unchecked.
const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a job waits for the faults of nodes and leaders to heal. It then reads the cluster as it is.
const HEALING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a topic must stay unchanged before records that were sent with `acks=0` count as missing.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub enum Job {
    Report {
        since: Moment,
        reply: oneshot::Sender<Report>,
    },
    /// Reads topics whose deletion waits until the deadline.
    Preserve {
        topics: Vec<TopicKey>,
        deadline: Instant,
        done: oneshot::Sender<()>,
    },
}

pub struct Examiner {
    pub(super) recorder: Recorder,
    pub(super) queue: mpsc::Receiver<Job>,
}

impl Examiner {
    /// Runs the jobs until it is dropped.
    pub async fn serve(mut self, nodes: Nodes, shared_schedule: SharedSchedule) -> Infallible {
        let cluster = Cluster { recorder: self.recorder, nodes, shared_schedule };
        while let Some(job) = self.queue.recv().await {
            match job {
                Job::Report { since, reply } if !reply.is_closed() => {
                    let _ = reply.send(cluster.report(since).await);
                }
                Job::Preserve { topics, deadline, done } if !done.is_closed() => {
                    // The recording notices a topic that was deleted without a reading.
                    let _unread = cluster.preserve(&topics, deadline).await;
                    let _ = done.send(());
                }
                _ => {}
            }
        }
        std::future::pending().await
    }
}

impl From<ClientError> for Omission {
    fn from(error: ClientError) -> Omission {
        Omission::Unreadable(error.to_string())
    }
}

struct Cluster {
    recorder: Recorder,
    nodes: Nodes,
    shared_schedule: SharedSchedule,
}

impl Cluster {
    async fn visit<T: Send + 'static>(
        &self,
        visit: impl FnOnce(&mut Recording) -> T + Send + 'static,
    ) -> Result<T, Omission> {
        self.recorder.visit(visit).await.ok_or(Omission::TimedOut)
    }

    /// Extends the report by a function that needs the recording.
    async fn extend(
        &self,
        report: &mut Report,
        extend: impl FnOnce(&Recording, &mut Report) + Send + 'static,
    ) -> Result<(), Omission> {
        let mut extended = std::mem::take(report);
        let visit = move |recording: &mut Recording| {
            extend(recording, &mut extended);
            extended
        };
        *report = self.visit(visit).await?;
        Ok(())
    }

    async fn until_healed(&self) {
        let is_healed = |schedule: &Schedule| {
            !schedule.faults().iter().any(|fault| fault.is_active() && fault.spec.fault.is_of_cluster())
        };
        self.shared_schedule.wait(HEALING_TIMEOUT, is_healed).await;
    }

    async fn report(&self, since: Moment) -> Report {
        self.until_healed().await;
        let window = Window { since, until: self.recorder.now() };
        let mut report = Report::default();

        // Transactions come first, because their timeouts keep running.
        if let Err(omission) = self.check_transactions(window, &mut report).await {
            report.omit(omission);
        }
        if let Err(omission) = self.check_topics(window, &mut report).await {
            report.omit(omission);
        }
        let omissions = self.visit(move |recording| recording.omissions_since(since)).await;
        for omission in omissions.unwrap_or_else(|omission| vec![omission]) {
            report.omit(omission);
        }
        self.add_missed_faults(since, &mut report);
        report
    }

    async fn check_transactions(&self, window: Window, report: &mut Report) -> Result<(), Omission> {
        let (ended, unfinished) = self
            .visit(move |recording| {
                (recording.transactions.ended_count(window), recording.transactions.unfinished(window))
            })
            .await?;
        report.coverage.transactions = ended;
        if unfinished.is_empty() {
            return Ok(());
        }

        let mut client = self.nodes.client().await?;
        let ongoing =
            retrying(reader::TIMEOUT, async || reader::ongoing_transactions(&mut client).await).await?;
        let incidents = self.incidents();
        for (id, used_at) in unfinished.iter().filter(|(id, _)| ongoing.contains(*id)) {
            let crash = incidents.crash_in(Window { since: *used_at, until: Moment::END });
            report.add_open_transaction(id, crash);
            report.coverage.transactions += 1;
        }
        Ok(())
    }

    async fn check_topics(&self, window: Window, report: &mut Report) -> Result<(), Omission> {
        if !self.visit(move |recording| recording.has_changes_since(window.since)).await? {
            return Ok(());
        }
        let mut client = self.nodes.client().await?;
        let listed = retrying(reader::TIMEOUT, async || reader::topics(&mut client).await).await?;

        let incidents = self.incidents();
        let topics = listed.clone();
        let check_deleted = move |recording: &Recording, report: &mut Report| {
            check::deleted_topics(recording, &incidents, &topics, window.since, report);
            if recording.has_unlisted_topic(&topics, window.since) {
                report.omit(Omission::Unlisted);
            }
        };
        self.extend(report, check_deleted).await?;

        let plans = self.visit(move |recording| plans(recording, listed, window)).await?;
        let quotas = Quotas::lift(&mut client).await;
        let result = self.check_listed(&mut client, &quotas, plans, window, report).await;
        quotas.restore(&mut client).await;
        result
    }

    async fn check_listed(
        &self,
        client: &mut Client,
        quotas: &Quotas,
        plans: Vec<(Topic, Plan)>,
        window: Window,
        report: &mut Report,
    ) -> Result<(), Omission> {
        let deadline = clock::now() + READ_TIMEOUT;
        for (topic, plan) in plans {
            let reading = match self.read(client, quotas, &topic, plan, deadline).await {
                Ok(reading) => reading,
                Err(omission @ (Omission::DeniedTopic(_) | Omission::Deleted(_))) => {
                    report.omit(omission);
                    continue;
                }
                Err(omission) => return Err(omission),
            };
            let incidents = self.incidents();
            let check = move |recording: &Recording, report: &mut Report| {
                let history = recording.history(&topic);
                Check { recording, incidents: &incidents, topic: &topic, history, reading: &reading, window }
                    .run(report);
            };
            self.extend(report, check).await?;
        }
        Ok(())
    }

    /// Detaches the traffic of topics from their names, and keeps their logs in the recording.
    async fn preserve(&self, keys: &[TopicKey], deadline: Instant) -> Result<(), Omission> {
        // Many tests delete their topics before they begin.
        if !self.visit(|recording| recording.has_changes_since(Moment(0))).await? {
            return Ok(());
        }
        self.until_healed().await;
        let mut client = self.nodes.client().await?;
        let mut topics = retrying(reader::TIMEOUT, async || reader::topics(&mut client).await).await?;
        topics.retain(|topic| {
            keys.contains(&TopicKey::Id(topic.id)) || keys.contains(&TopicKey::Name(topic.name.clone()))
        });

        // After the deadline the name may already belong to a new topic.
        if clock::now() >= deadline {
            return Err(Omission::TimedOut);
        }
        let window = Window { since: Moment(0), until: self.recorder.now() };
        let detach = move |recording: &mut Recording| {
            let plans = plans(recording, topics.clone(), window);
            for topic in &topics {
                recording.detach(topic, window.until);
            }
            plans
        };
        let plans = self.visit(detach).await?;

        let quotas = Quotas::lift(&mut client).await;
        for (topic, plan) in plans {
            let read = clock::wait_until(deadline, self.read(&mut client, &quotas, &topic, plan, deadline));
            let Ok(result) = read.await else { break };
            if let Ok(reading) = result {
                self.recorder.visit(move |recording| recording.preserve(topic.id, reading)).await;
            }
        }

        // A read that has timed out may have left a response in the old connections.
        if quotas.is_lifted {
            quotas.restore(&mut self.nodes.client().await?).await;
        }
        Ok(())
    }

    async fn read(
        &self,
        client: &mut Client,
        quotas: &Quotas,
        topic: &Topic,
        plan: Plan,
        deadline: Instant,
    ) -> Result<Reading, Omission> {
        let began_at = self.recorder.now();
        let mut reading = match read_topic(client, quotas, topic, plan, deadline).await {
            Ok(reading) => reading,
            Err(ReadError::Throttled(name)) => return Err(Omission::Throttled(name)),
            Err(ReadError::Client(error)) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                return Err(Omission::DeniedTopic(topic.name.clone()));
            }
            Err(ReadError::Client(error)) => return Err(error.into()),
        };
        if !reader::still_exists(client, topic).await? {
            return Err(Omission::Deleted(topic.name.clone()));
        }

        let period = Window { since: began_at, until: Moment::END };
        let incidents = self.incidents();
        reading.is_unstable =
            incidents.0.iter().any(|incident| incident.moves_leaders() && incident.period.overlaps(period));
        Ok(reading)
    }

    /// The faults whose injection has begun.
    fn incidents(&self) -> Incidents {
        let mut incidents = Vec::new();
        for (fault, period) in self.shared_schedule.timeline() {
            if fault.effect.is_none() && !fault.is_active() {
                continue;
            }
            let kind = fault.spec.fault;
            let is_of_target = kind.loses_response() || (kind.is_of_cluster() && !is_move(kind));
            incidents.push(Incident {
                id: fault.id,
                kind,
                request: fault.spec.request,
                node: if is_of_target { Some(fault.target.node) } else { fault.spec.node },
                client: fault.target.client,
                group: fault.member.map(|member| member.group),
                period: Window {
                    since: self.recorder.moment_of(period.began),
                    until: period.ended.map_or(Moment::END, |ended| self.recorder.moment_of(ended)),
                },
            });
        }
        Incidents(incidents)
    }

    /// Adds the faults that became due but could not be injected, and at the end of a run the requested ones that never were.
    fn add_missed_faults(&self, since: Moment, report: &mut Report) {
        let timeline = self.shared_schedule.timeline();
        let is_earlier = |id| {
            timeline
                .iter()
                .any(|(fault, period)| fault.id == id && self.recorder.moment_of(period.began) < since)
        };
        for fault in self.shared_schedule.read(|schedule| schedule.faults().to_vec()) {
            let Some(error) = fault.error else { continue };
            if fault.effect.is_none() && !is_earlier(fault.id) {
                report.add_ineffective_fault(format!("{} ({error})", fault.spec.fault));
            }
        }
    }
}

fn is_move(kind: Kind) -> bool {
    matches!(kind, Kind::MoveLeader | Kind::MoveCoordinator)
}

fn plans(recording: &Recording, topics: Vec<Topic>, window: Window) -> Vec<(Topic, Plan)> {
    let mut plans = Vec::new();
    for topic in topics {
        if let Some(plan) = Plan::new(recording, &topic, window) {
            plans.push((topic, plan));
        }
    }
    plans
}

async fn read_topic(
    client: &mut Client,
    quotas: &Quotas,
    topic: &Topic,
    mut plan: Plan,
    deadline: Instant,
) -> Result<Reading, ReadError> {
    reader::read_on(client, topic, &mut plan.logs, deadline, quotas.is_lifted).await?;

    // Nothing tells when a node has processed a request with `acks=0`.
    while plan.may_be_in_flight() {
        let before = log::record_count(&plan.logs);
        clock::sleep(QUIET_PERIOD).await;
        reader::read_on(client, topic, &mut plan.logs, deadline, quotas.is_lifted).await?;
        if log::record_count(&plan.logs) == before {
            break;
        }
    }

    let has_delayed_writes = quotas.may_delay_writes() && plan.may_be_in_flight();
    let mut reading =
        Reading { until: plan.until, logs: plan.logs, has_delayed_writes, ..Reading::default() };
    for group in plan.groups {
        match reader::committed(client, &group).await {
            Ok(mut offsets) => {
                offsets.retain(|(name, _), _| *name == topic.name);
                reading.committed.insert(group, offsets);
            }
            Err(error) if error.code() == Some(ErrorCode::GroupAuthorizationFailed) => {
                reading.omissions.push(Omission::DeniedGroup(group));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(reading)
}
