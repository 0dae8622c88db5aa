//! The tasks that keep mirrors in step with their sources. They work on the broker that [`Image::mirror_supervisor`] names.
//!
//! - Each owns the connections to one source, and what it remembers of earlier rounds.
//! - Nobody sends to it: it follows the image, and its mailbox.
//! - It sends to the controller, to leaders and to coordinators. The mirror's epoch fences a former supervisor at the first and the last.
//! - It ends when its mirror is changed or deleted, or when another broker takes over.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    controller::MirrorStep,
    group::CopyMark,
    metadata::{Image, Mirror},
    mirror::{
        api::TopicState,
        definition::Selection,
        progress::Tracker,
        status::{self, Copies},
    },
};
use norn_env::{
    clock::{self, Duration, Instant},
    task::{self, Handle},
};
use norn_protocol::types::{NodeId, TopicId};
use tokio::sync::Notify;
use tracing::{info, warn};
use uuid::Uuid;

use super::{
    findings::Findings,
    mailbox::Order,
    reader::Reader,
    round::{self, Memory, Round, CONTROLLER_TIMEOUT},
    Mirrors,
};
use crate::status::MirrorHealth;

/// The pause between rounds while a promotion waits.
const PROMOTION_PAUSE: Duration = Duration::from_millis(500);
/// Ends a round whose source answers each of many requests just in time.
const ROUND_TIMEOUT: Duration = Duration::from_secs(600);

/// Starts and ends the supervisors of this broker.
pub(crate) async fn supervise(mirrors: Arc<Mirrors>) {
    let mut images = mirrors.controller.images();
    let node = mirrors.controller.node();
    let mut running: BTreeMap<Uuid, (Arc<Mirror>, Handle<()>)> = BTreeMap::new();
    loop {
        let due = {
            let image = images.borrow_and_update();
            if image.mirror_supervisor() == Some(node) {
                image.mirrors().cloned().collect::<Vec<_>>()
            } else {
                vec![]
            }
        };
        for (id, (mirror, task)) in std::mem::take(&mut running) {
            if due.iter().any(|current| (current.id, &current.options) == (id, &mirror.options)) {
                running.insert(id, (mirror, task));
                continue;
            }
            // Once it has ended, it publishes nothing more.
            task.abort();
            let _ = task.await;
            mirrors.mailboxes.close(id);
            mirrors.board.mirrors.send_modify(|all| {
                all.remove(&mirror.name);
            });
        }
        for mirror in due {
            running.entry(mirror.id).or_insert_with(|| {
                let run =
                    Supervisor::new(mirrors.clone(), mirror.clone()).run(mirrors.mailboxes.open(mirror.id));
                (mirror, task::spawn("supervisor of a mirror", Box::pin(run)))
            });
        }
        if task::idle(|| "a change of the mirrors".into(), images.changed()).await.is_err() {
            return;
        }
    }
}

struct Supervisor {
    mirrors: Arc<Mirrors>,
    mirror: Arc<Mirror>,
    /// It is kept only after a round without errors and without new brokers.
    reader: Option<Reader>,
    brokers: BTreeSet<NodeId>,
    memory: Memory,
    rounds: u64,
    started: Instant,
    failing_since: Option<Instant>,
    logged_halts: BTreeSet<TopicId>,
}

impl Supervisor {
    fn new(mirrors: Arc<Mirrors>, mirror: Arc<Mirror>) -> Supervisor {
        Supervisor {
            mirrors,
            mirror,
            reader: None,
            brokers: BTreeSet::new(),
            memory: Memory::default(),
            rounds: 0,
            started: clock::now(),
            failing_since: None,
            logged_halts: BTreeSet::new(),
        }
    }

    async fn run(mut self, ordered: Arc<Notify>) {
        loop {
            let order = self.mirrors.mailboxes.order(self.mirror.id);
            let mut findings = Findings::default();
            let round = Box::pin(self.round(order.as_ref(), &mut findings));
            match clock::timeout_at(clock::now() + ROUND_TIMEOUT, round).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => findings.error(None, &error),
                Err(_) => findings.error(None, "the comparison with the source takes too long"),
            }

            let pause = if order.is_some() {
                PROMOTION_PAUSE.min(self.mirrors.interval)
            } else {
                self.mirrors.interval
            };
            self.publish(order, &findings);
            let next = clock::timeout_at(clock::now() + pause, ordered.notified());
            let _ = task::idle(|| "the next round of a mirror".into(), next).await;
        }
    }

    async fn round(&mut self, order: Option<&Order>, findings: &mut Findings) -> Result<(), String> {
        let epoch = self.claim().await?;
        self.rounds += 1;
        let mirrors = &*self.mirrors;
        let mirror = &*self.mirror;
        let mark = CopyMark { epoch, round: self.rounds };
        let selection = &Selection::of(&mirror.name, &mirror.options).map_err(|error| error.to_string())?;
        let mut cluster_id = mirror.source_cluster.clone();
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => {
                let from = mirror.options.from.as_deref();
                let cluster = Some(mirror.source_cluster.as_str());
                let mut reader = Reader::connect(&mirrors.sources, &mirror.name, from, cluster).await?;
                let view = reader.view().await?;
                self.brokers = view.brokers;
                cluster_id = view.cluster_id;
                reader
            }
        };

        // The brokers take turns, since one that has lost its controller answers with old metadata and no error.
        if let Some(broker) = self.brokers.iter().nth(self.rounds as usize % self.brokers.len().max(1)) {
            reader.prefer(*broker).await;
        }

        let view = reader.view().await?;
        let memory = &mut self.memory;
        // Only what answers at the mirror's own addresses may halt its topics.
        if view.cluster_id != cluster_id {
            return Err("another cluster answers at the address of one of the source's brokers".to_owned());
        }
        Round { mirrors, mirror, selection, mark, order, reader: &mut reader, view: &view, memory, findings }
            .run()
            .await?;
        if findings.errors().is_empty() && view.brokers.is_subset(&self.brokers) {
            self.reader = Some(reader);
            self.brokers = view.brokers;
        }
        Ok(())
    }

    /// Begins an epoch of the mirror, unless the present one is this supervisor's.
    async fn claim(&mut self) -> Result<u64, String> {
        let controller = &self.mirrors.controller;
        let image = controller
            .current_image(clock::now() + CONTROLLER_TIMEOUT)
            .await
            .map_err(|error| error.to_string())?;
        let present = image
            .mirror(&self.mirror.name)
            .filter(|current| (current.id, &current.options) == (self.mirror.id, &self.mirror.options));
        let epoch = present.ok_or("the mirror has changed")?.epoch;
        if self.memory.epoch == Some(epoch) {
            return Ok(epoch);
        }
        round::request(&self.mirrors, self.mirror.id, epoch, MirrorStep::Claim(controller.node())).await?;
        Ok(*self.memory.epoch.insert(epoch + 1))
    }

    fn publish(&mut self, order: Option<Order>, findings: &Findings) {
        let image = self.mirrors.controller.image();
        let Memory { report, trackers, contact_at, .. } = &mut self.memory;
        trackers.retain(|id, _| image.topic(*id).is_some_and(|topic| topic.mirrored().is_some()));
        report.source_ends.retain(|id, _| image.topic(*id).is_some());
        report.errors = findings.errors();
        let waits = order.map(|order| (order.clone(), findings.waits(&order.topics)));
        self.mirrors.mailboxes.publish(self.mirror.id, report.clone(), *contact_at, waits);
        self.log_halts(&image);

        let health = self.health(&image);
        let name = &self.mirror.name;
        self.mirrors.board.mirrors.send_modify(|all| {
            let before = all.get(name).map_or(0, |former| former.problems.len());
            match health.problems.len() {
                0 if before > 0 => info!("mirror {name} has no problems with its source any more"),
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

    fn health(&mut self, image: &Image) -> MirrorHealth {
        let name = &self.mirror.name;
        let memory = &self.memory;
        let now = clock::now();
        let error = if round::is_promoted(image, name) { None } else { memory.report.errors.first() };
        self.failing_since = error.map(|_| self.failing_since.unwrap_or(now));
        let tolerated = round::tolerance(self.mirrors.interval);
        let is_lasting = self.failing_since.is_some_and(|since| since + tolerated <= now);
        let error = if is_lasting { error } else { None };
        let mut problems: Vec<_> = error
            .map(|error| format!("mirror {name} cannot follow its source: {error}"))
            .into_iter()
            .collect();

        let mut late = status::describe(image, &self.mirror, &memory.report, &Copies::new()).topics;
        late.retain(|topic| topic.state == TopicState::Promoted && !topic.behind.is_empty());
        problems.extend(late.first().map(|topic| {
            format!(
                "the source of mirror {name} has got records for {} after the promotion: move its producers, see `norn mirror status {name}`",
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
            problems,
        }
    }
}
