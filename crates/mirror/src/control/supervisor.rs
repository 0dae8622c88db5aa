//! The tasks that keep mirrors in sync with their sources. They run on the broker that [`Image::mirror_supervisor`] names.
//!
//! - Each task owns the connections to one source, and the state from earlier rounds.
//! - It has no queue: it watches the metadata image and its mailbox.
//! - It sends to the controller, to leaders and to coordinators. The controller and the coordinators use the mirror's epoch to
//!   fence a former supervisor.
//! - It ends when its mirror is changed or deleted, or when another broker takes over.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    controller::{Failure, MirrorStep, NoteChange},
    group::CopyMark,
    metadata::{Exclusions, Image, Mirror, NoteKind},
    mirror::{
        acceptance,
        api::TopicState,
        definition::Selection,
        incompatibility::Incompatibilities,
        losses,
        progress::Tracker,
        status::{self, Copies, shortened},
    },
};
use norn_env::{
    clock::{self, Duration, Instant},
    task::{self, Handle},
    watched_task::WatchedTask,
};
use norn_node::status::MirrorHealth;
use norn_protocol::types::{NodeId, TopicId};
use tokio::sync::Notify;
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    Mirrors,
    error::RoundError,
    findings::Findings,
    mailbox::{Coverage, Order, Published},
    reader::Reader,
    round::{self, CONTROLLER_TIMEOUT, Memory, Round},
    verdict::{self, COMPARING, Verdict},
};

/// The pause between rounds while a promotion waits.
const PROMOTION_PAUSE: Duration = Duration::from_millis(500);
/// The timeout of a whole round. It matters if the source answers each of many requests just before that request's timeout.
const ROUND_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of persistent warnings per mirror in the health report.
const LASTING_WARNINGS_SHOWN: usize = 3;

/// Starts and ends the supervisors of this broker.
pub async fn supervise(mirrors: Arc<Mirrors>) {
    let mut images = mirrors.controller.images();
    let node = mirrors.controller.node();
    let mut running: BTreeMap<Uuid, Running> = BTreeMap::new();
    loop {
        let image = images.borrow_and_update().clone();
        let is_supervisor = image.mirror_supervisor() == Some(node);
        for (id, supervisor) in std::mem::take(&mut running) {
            if is_supervisor && current_epoch(&image, &supervisor.mirror, &supervisor.exclusions).is_some() {
                running.insert(id, supervisor);
                continue;
            }
            let Running { mirror, task, .. } = supervisor;
            // Waiting for the task's end ensures that it publishes nothing afterwards.
            task.abort();
            let _ = task.await;
            mirrors.mailboxes.close(id);
            mirrors.shared_status.mirrors.send_modify(|all| {
                all.remove(&mirror.name);
            });
        }
        if is_supervisor {
            for mirror in image.mirrors() {
                running.entry(mirror.id).or_insert_with(|| Running::start(&mirrors, &image, mirror));
            }
        }
        if task::idle(|| "a change of the mirrors".into(), images.changed()).await.is_err() {
            return;
        }
    }
}

/// The task of a supervisor, with the definition that it follows.
struct Running {
    mirror: Arc<Mirror>,
    exclusions: Exclusions,
    task: Handle<()>,
}

impl Running {
    fn start(mirrors: &Arc<Mirrors>, image: &Image, mirror: &Arc<Mirror>) -> Running {
        let exclusions = image.mirror_exclusions(&mirror.name);
        let supervisor = Supervisor::new(mirrors.clone(), mirror.clone(), exclusions.clone());
        let run = supervisor.run(mirrors.mailboxes.open(mirror.id));
        Running {
            mirror: mirror.clone(),
            exclusions,
            task: task::spawn("supervisor of a mirror", Box::pin(run)),
        }
    }
}

/// The mirror's epoch in the image, unless the mirror has been changed or deleted.
fn current_epoch(image: &Image, mirror: &Mirror, exclusions: &Exclusions) -> Option<u64> {
    let current = image.mirror(&mirror.name)?;
    let is_same = current.id == mirror.id
        && current.options == mirror.options
        && image.mirror_exclusions(&mirror.name) == *exclusions;
    is_same.then_some(current.epoch)
}

/// The number of rounds that the supervisor of `epoch` pretends to have run before its first. It is 0, except in some simulations.
/// There each supervisor is far older than its successor, which a short run could not achieve otherwise.
fn head_start(epoch: u64) -> u64 {
    let first = norn_env::limit!("earlier rounds of a mirror's first supervisor", 0, 1 << 30..1 << 31);
    first as u64 / epoch.max(1)
}

struct Supervisor {
    mirrors: Arc<Mirrors>,
    mirror: Arc<Mirror>,
    exclusions: Exclusions,
    /// The connections to the source. They are kept after errors, as long as the source reports the same cluster and no new
    /// brokers.
    reader: Option<Reader>,
    brokers: BTreeSet<NodeId>,
    memory: Memory,
    rounds: u64,
    started: Instant,
    failing_since: Option<Instant>,
    unhealthy_since: Option<Instant>,
    logged_halts: BTreeSet<TopicId>,
    incompatibilities: Arc<Incompatibilities>,
    coverage: Coverage,
    /// The warnings of the last round that has run to its end. A forced promotion needs them when the source is gone.
    warnings: Vec<String>,
    /// The topics in which a leader has skipped offsets.
    skipped: BTreeSet<TopicId>,
}

impl Supervisor {
    fn new(mirrors: Arc<Mirrors>, mirror: Arc<Mirror>, exclusions: Exclusions) -> Supervisor {
        Supervisor {
            mirrors,
            mirror,
            exclusions,
            reader: None,
            brokers: BTreeSet::new(),
            memory: Memory::default(),
            rounds: 0,
            started: clock::now(),
            failing_since: None,
            unhealthy_since: None,
            logged_halts: BTreeSet::new(),
            incompatibilities: Arc::default(),
            coverage: Coverage::Pending,
            warnings: vec![],
            skipped: BTreeSet::new(),
        }
    }

    async fn run(mut self, ordered: Arc<Notify>) {
        let watched_task = WatchedTask::new("mirror rounds");
        loop {
            watched_task.due_in(self.mirrors.interval);
            let order = self.mirrors.mailboxes.begin_round(self.mirror.id);
            let pause = if order.is_some() {
                PROMOTION_PAUSE.min(self.mirrors.interval)
            } else {
                self.mirrors.interval
            };
            self.step(order).await;
            let next = clock::wait_until(clock::now() + pause, ordered.notified());
            let _ = task::idle(|| "the next round of a mirror".into(), next).await;
        }
    }

    /// Runs a round, and publishes its outcome.
    async fn step(&mut self, order: Option<Order>) {
        let began = clock::now();
        let accepted =
            order.as_ref().and_then(|order| self.mirrors.mailboxes.accepted(self.mirror.id, order));
        let mut findings = Findings::new(accepted.clone().unwrap_or_default(), self.skipped.clone());
        // An order with a mistyped name must fail before anything is promoted.
        if order.is_some() && accepted.is_none() {
            findings.obstacle(None, COMPARING);
        }

        let round = Box::pin(self.round(order.as_ref(), &mut findings));
        let outcome = clock::timeout_at(began + ROUND_TIMEOUT, round).await;
        match outcome.unwrap_or(Err(RoundError::SlowRound)) {
            Ok(()) => self.warnings = findings.warnings(),
            Err(error) => {
                findings.error(None, error);
                // The leaders may continue copying, and they forget the skipped offsets at their next election.
                let image = self.mirrors.controller.image();
                findings.note_skipped(&self.mirrors.copies(&image, &self.mirror.name).await);
            }
        }
        self.skipped.clone_from(findings.skipped());
        if let Err(failure) = self.store_notes().await {
            findings.error(None, failure);
        }

        let image = self.mirrors.controller.image();
        debug_assert_eq!(
            losses::incompatibilities(&image, &self.mirror.name, findings.skipped()),
            losses::incompatibilities(&image, &self.mirror.name, &self.skipped),
            "each recorded loss must persist after the round that found it"
        );
        self.memory.positions.report(
            &image,
            &self.mirror,
            round::tolerance(self.mirrors.interval),
            &mut findings,
        );
        let mut present = findings.incompatibilities_and_losses(&image, &self.mirror.name);
        present.carry_over(&self.incompatibilities, |topics| findings.has_compared(topics));
        let mut decided = None;
        if let Some(order) = order {
            let verdict =
                verdict::conclude(&self.mirrors, &self.mirror, &order, accepted, &findings, &present).await;
            decided = Some((order, verdict));
        }
        self.publish(&findings, present, decided);
        if cfg!(debug_assertions) {
            self.check_invariants(&image, &findings, began);
        }
    }

    async fn round(&mut self, order: Option<&Order>, findings: &mut Findings) -> Result<(), RoundError> {
        let epoch = self.claim().await?;
        self.rounds += 1;
        let mirrors = &*self.mirrors;
        let mirror = &*self.mirror;
        let mark = CopyMark { epoch, round: head_start(epoch) + self.rounds };
        let selection = &Selection::of(&mirror.name, &mirror.options)?.excluding(&self.exclusions)?;
        let mut cluster_id = mirror.source_cluster.clone();
        let mut reader = match self.reader.take() {
            Some(mut reader) => {
                reader.begin_round(&mirrors.sources).await?;
                reader
            }
            None => {
                let from = mirror.options.from.as_deref();
                let cluster = Some(mirror.source_cluster.as_str());
                let mut reader = Reader::connect(&mirrors.sources, &mirror.name, from, cluster).await?;
                let view = reader.view(selection).await?;
                self.brokers = view.brokers;
                cluster_id = view.cluster_id;
                reader
            }
        };

        // The brokers are queried in turn, because one that has lost its controller returns stale metadata without an error.
        if let Some(broker) = self.brokers.iter().nth(self.rounds as usize % self.brokers.len().max(1)) {
            reader.prefer(*broker).await;
        }

        let view = reader.view(selection).await?;
        let memory = &mut self.memory;
        // Only the cluster at the mirror's own addresses may cause its topics to halt.
        if view.cluster_id != cluster_id {
            return Err(RoundError::ForeignBroker);
        }
        let round = Round {
            mirrors,
            mirror,
            selection,
            mark,
            order,
            reader: &mut reader,
            view: &view,
            memory,
            findings,
        };
        let outcome = round.run().await;
        if view.cluster_id == mirror.source_cluster && view.brokers.is_subset(&self.brokers) {
            self.reader = Some(reader);
            self.brokers = view.brokers;
        }
        outcome
    }

    /// Starts a new epoch of the mirror, which fences earlier supervisors, unless this supervisor already owns the current
    /// epoch.
    async fn claim(&mut self) -> Result<u64, RoundError> {
        let controller = &self.mirrors.controller;
        let image = controller.current_image(clock::now() + CONTROLLER_TIMEOUT).await?;
        let epoch = current_epoch(&image, &self.mirror, &self.exclusions).ok_or(RoundError::Redefined)?;
        if self.memory.epoch == Some(epoch) {
            return Ok(epoch);
        }
        round::request(&self.mirrors, self.mirror.id, epoch, MirrorStep::Claim(controller.node())).await?;
        Ok(*self.memory.epoch.insert(epoch + 1))
    }

    /// Records in the metadata which topics have skipped offsets, since only this broker remembers them.
    async fn store_notes(&mut self) -> Result<(), Failure> {
        let mirrors = &*self.mirrors;
        let mirror = &*self.mirror;
        let image = mirrors.controller.image();
        self.skipped.retain(|id| {
            image
                .topic(*id)
                .is_some_and(|topic| !image.mirror_has_note(&mirror.name, NoteKind::Skipped, &topic.name))
        });

        let deadline = clock::now() + CONTROLLER_TIMEOUT;
        mirrors.store_notes(mirror.id, &self.skipped, NoteChange::Skipped, deadline).await
    }

    /// Replaces the known incompatibilities, and logs if a new one is not accepted.
    fn replace_incompatibilities(&mut self, image: &Image, present: Incompatibilities) {
        let name = &self.mirror.name;
        let present = present.bounded(image, name);
        let new: Incompatibilities = present
            .iter()
            .filter(|incompatibility| !self.incompatibilities.contains(&incompatibility.name))
            .cloned()
            .collect();
        if let Some(problem) = acceptance::problem(image, name, &new) {
            warn!("{problem}");
        }
        self.incompatibilities = Arc::new(present);
    }

    fn publish(
        &mut self,
        findings: &Findings,
        present: Incompatibilities,
        verdict: Option<(Order, Verdict)>,
    ) {
        let image = self.mirrors.controller.image();
        self.replace_incompatibilities(&image, present);
        if self.coverage != Coverage::Complete {
            self.coverage = if findings.has_compared(&[]) { Coverage::Complete } else { Coverage::Partial };
        }

        let mut warnings = [findings.warnings(), self.warnings.clone()].concat();
        let mut seen = BTreeSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));

        let Memory { report, trackers, contact_at, .. } = &mut self.memory;
        trackers.retain(|id, _| image.topic(*id).is_some_and(|topic| topic.mirrored().is_some()));
        report.source_ends.retain(|id, _| image.topic(*id).is_some());
        report.errors = findings.errors();
        report.warnings = shortened(warnings);
        let published = Published {
            report: report.clone(),
            contact_at: *contact_at,
            incompatibilities: self.incompatibilities.clone(),
            coverage: self.coverage,
        };
        self.mirrors.mailboxes.publish(self.mirror.id, published, verdict);
        self.log_halts(&image);

        let health = self.health(&image, findings);
        let name = &self.mirror.name;
        self.mirrors.shared_status.mirrors.send_modify(|all| {
            let before = all.get(name).map_or(0, |former| former.problems.len());
            match health.problems.len() {
                0 if before > 0 => info!("mirror {name} no longer has problems with its source"),
                now if now > before => {
                    for problem in &health.problems {
                        warn!("{problem}");
                    }
                }
                _ => {}
            }
            all.insert(name.clone(), health);
        });
    }

    fn log_halts(&mut self, image: &Image) {
        self.logged_halts.retain(|id| image.topic(*id).is_some());
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            let Some(reason) = origin.halt() else { continue };
            if self.logged_halts.insert(topic.id) {
                warn!("mirror {} has halted topic {}: {reason}", origin.mirror, topic.name);
            }
        }
    }

    /// Returns the round's health issues once issues have persisted for a while. A round with errors does not prove that they
    /// have ended.
    fn lasting_health_issues<'a>(&mut self, findings: &'a Findings) -> &'a [String] {
        let now = clock::now();
        if !findings.health_issues().is_empty() {
            self.unhealthy_since.get_or_insert(now);
        } else if !findings.has_errors() {
            self.unhealthy_since = None;
        }

        let tolerated = round::tolerance(self.mirrors.interval);
        if self.unhealthy_since.is_some_and(|since| since + tolerated <= now) {
            findings.health_issues()
        } else {
            &[]
        }
    }

    /// Returns the first error once the rounds have had errors for a while. Errors are ignored after the promotion, when the
    /// source may be dismantled.
    fn lasting_error(&mut self, image: &Image) -> Option<String> {
        if self.memory.report.errors.is_empty() || image.mirror_is_promoted(&self.mirror.name) {
            self.failing_since = None;
            return None;
        }
        let now = clock::now();
        let since = *self.failing_since.get_or_insert(now);
        if now < since + round::tolerance(self.mirrors.interval) {
            return None;
        }
        self.memory.report.errors.first().cloned()
    }

    fn health(&mut self, image: &Image, findings: &Findings) -> MirrorHealth {
        let health_issues = self.lasting_health_issues(findings);
        let error = self.lasting_error(image);
        let name = &self.mirror.name;
        let memory = &self.memory;
        let mut problems = vec![];
        if let Some(error) = &error {
            problems.push(format!("mirror {name} cannot follow its source: {error}"));
        }
        problems.extend(
            health_issues
                .iter()
                .take(LASTING_WARNINGS_SHOWN)
                .map(|health_issue| format!("mirror {name}: {health_issue}")),
        );

        let mut late = status::describe(image, &self.mirror, &memory.report, &Copies::new()).topics;
        late.retain(|topic| topic.state == TopicState::Promoted && !topic.behind.is_empty());
        problems.extend(late.first().map(|topic| {
            format!(
                "the source of mirror {name} has received records for {} after the promotion: move its \
                 producers, see `norn mirror status {name}`",
                topic.name
            )
        }));
        let late = late
            .iter()
            .flat_map(|topic| &topic.behind)
            .map(|partition| partition.source_end.abs_diff(partition.copied));
        let copying = image.topics_of_mirror(name).into_iter().filter(|(_, origin)| origin.is_copying());
        let times = copying.map(|(topic, origin)| {
            memory.trackers.get(&topic.id).map_or(origin.caught_up_at, Tracker::caught_up_at)
        });
        MirrorHealth {
            contact_at: memory.contact_at.unwrap_or(self.started),
            caught_up_at_ms: times.min().map(|at| at.0),
            skipped_groups: memory.skipped_groups,
            late_offsets: late.fold(0, u64::saturating_add),
            is_failing: error.is_some(),
            lasting_warnings: health_issues.len(),
            incompatibilities: self.incompatibilities.clone(),
            problems,
        }
    }
}
