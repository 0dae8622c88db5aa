//! One comparison of a mirror with its source: first topics and ACLs, then group offsets and end offsets, and last a planned
//! promotion.

mod invariants;

use std::collections::BTreeMap;

use norn_coordinators::groups::OFFSETS_TOPIC;
use norn_core::{
    Millis,
    controller::{MirrorRequest, MirrorStep, Promotion, Request, Response},
    group::CopyMark,
    metadata::{Image, Mirror},
    mirror::{
        definition::{Selection, one_line},
        progress::{Reading, Tracker},
        readiness::quiet_time,
        replacement::Replacement,
        status::{Copies, Report},
        topics::{TopicChange, found},
    },
};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::TopicId;
use tracing::info;
use uuid::Uuid;

use super::{
    Mirrors,
    epochs::follow_epochs,
    error::RoundError,
    findings::Findings,
    follow::{self, FollowMemory},
    late_commits::{self, LastOffsets},
    mailbox::Order,
    positions::{self, Positions},
    reader::{Reader, View},
    scan::{self, SourceScan},
};

pub(super) const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time at which a topic was caught up is written to the metadata once in this many rounds, which is hourly by default.
const ROUNDS_PER_NOTE: u32 = 720;

/// The state that a supervisor keeps between rounds.
#[derive(Default)]
pub(super) struct Memory {
    pub report: Report,
    pub trackers: BTreeMap<TopicId, Tracker>,
    pub contact_at: Option<Instant>,
    pub skipped_groups: usize,
    pub follow: FollowMemory,
    pub positions: Positions,
    pub last_offsets: LastOffsets,
    replacement: Replacement,
    /// The mirror's epoch that this supervisor has begun.
    pub epoch: Option<u64>,
}

pub(super) struct Round<'a> {
    pub mirrors: &'a Mirrors,
    pub mirror: &'a Mirror,
    pub selection: &'a Selection,
    pub mark: CopyMark,
    pub order: Option<&'a Order>,
    pub reader: &'a mut Reader,
    pub view: &'a View,
    pub memory: &'a mut Memory,
    pub findings: &'a mut Findings,
}

impl Round<'_> {
    pub async fn run(mut self) -> Result<(), RoundError> {
        let began = clock::now();
        self.check_cluster().await?;
        self.memory.contact_at = Some(began);
        // A step that fails may still have created topics, which are copied from now on.
        let followed = follow::follow(&mut self).await;
        follow_epochs(&mut self).await?;
        followed?;

        let image = self.mirrors.controller.image();
        let mut scan = scan::read(&mut self, &image).await?;
        let (ready, copies) = self.measure(&image, std::mem::take(&mut scan.readings), began).await;
        late().await;
        positions::follow(&mut self, &image, &scan, &copies).await;
        if cfg!(debug_assertions) {
            self.check_invariants(&image, &scan, &copies);
        }
        late_commits::report(&mut self, &image, &scan.promoted).await;
        self.note(&image).await?;
        match self.order {
            Some(order) => self.promote(order, ready, &scan, &copies).await,
            None => Ok(()),
        }
    }

    async fn check_cluster(&mut self) -> Result<(), RoundError> {
        if self.view.cluster_id == self.mirror.source_cluster {
            self.memory.replacement.source_answered();
            return Ok(());
        }

        let error = RoundError::SourceReplaced {
            expected: self.mirror.source_cluster.clone(),
            seen: self.view.cluster_id.clone(),
        };
        let now = clock::now();
        let image = self.mirrors.controller.image();
        let copies = self.mirrors.copies(&image, &self.mirror.name).await;
        let since_fetch = copies.values().flatten().flatten().filter_map(|copy| copy.since_fetch).min();
        if !self.memory.replacement.other_answered(now, since_fetch, tolerance(self.mirrors.interval)) {
            return Err(error);
        }

        let mut halts = vec![];
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            if origin.is_copying() {
                let halt = TopicChange::Halt { id: topic.id, reason: one_line(&error.to_string()) };
                halts.push((topic.name.to_string(), halt));
            }
        }
        follow::change(self, halts).await?;
        Err(error)
    }

    /// Compares the source's end offsets with the partitions in this cluster. Returns the topics that could be promoted, and
    /// the leaders' reports.
    async fn measure(
        &mut self,
        image: &Image,
        mut readings: BTreeMap<TopicId, Reading>,
        began: Instant,
    ) -> (BTreeMap<String, Promotion>, Copies) {
        let now = clock::now();
        let wall = Millis(clock::wall_ms());
        let copies = self.mirrors.copies(image, &self.mirror.name).await;
        self.findings.note_skipped(&copies);

        let mut ready = BTreeMap::new();
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            if topic.mirrored().is_none() {
                continue;
            }
            let name = topic.name.to_string();
            let Some((reading, copied)) = readings.remove(&topic.id).zip(copies.get(&topic.id)) else {
                self.findings.obstacle(Some(&name), "it cannot be compared with the source");
                continue;
            };

            let tracker = self
                .memory
                .trackers
                .entry(topic.id)
                .or_insert_with(|| Tracker::with_interval(origin, self.mirrors.interval));
            tracker.observe(topic, reading, copied, now, wall);
            match tracker.final_ends(copied, began, quiet_time(self.mirrors.interval)) {
                Ok(ends) => {
                    ready.insert(name, Promotion::of(topic, ends));
                }
                Err(wait) => self.findings.obstacle(Some(&name), wait),
            }
        }
        (ready, copies)
    }

    /// Records in the metadata when the topics were caught up, for the topics where that is due.
    async fn note(&mut self, image: &Image) -> Result<(), RoundError> {
        let interval = self.mirrors.interval * ROUNDS_PER_NOTE;
        let mut notes = vec![];
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            if !origin.is_copying() {
                continue;
            }
            let Some(tracker) = self.memory.trackers.get(&topic.id) else { continue };
            let renews = self.mirror.options.groups.is_empty() || self.memory.positions.renews(topic.id);
            let note = tracker.note(topic, interval, renews && !self.findings.has_error(&topic.name));
            notes.extend(note.map(|note| (topic.name.to_string(), note)));
        }
        follow::change(self, notes).await
    }

    fn permits(&self, order: &Order) -> bool {
        self.findings.permits(&self.mirrors.controller.image(), &self.mirror.name, &order.topics)
    }

    async fn promote(
        &mut self,
        order: &Order,
        mut ready: BTreeMap<String, Promotion>,
        scan: &SourceScan,
        copies: &Copies,
    ) -> Result<(), RoundError> {
        ready.retain(|name, _| order.topics.is_empty() || order.topics.contains(name));
        if ready.is_empty() || order.dry_run || !self.permits(order) {
            return Ok(());
        }

        // A broker that is partitioned from its cluster still answers, with end offsets and group offsets that no longer
        // change.
        let names: Vec<_> = ready.keys().cloned().chain([OFFSETS_TOPIC.to_owned()]).collect();
        for broker in &self.view.brokers {
            let listing = self.reader.look_up(self.view, Some(*broker), &names).await?;
            if let Some(name) =
                names.iter().find(|name| found(&listing, name) != found(&self.view.topics, name))
            {
                return Err(RoundError::TopicDisputed { topic: name.clone() });
            }
        }

        let mut last = BTreeMap::new();
        for Promotion { topic, .. } in ready.values() {
            let offsets = scan.offsets.get(topic).expect("a topic that is ready has been read");
            last.insert(*topic, offsets.clone());
        }
        positions::store_last(self, last, copies).await;
        if !self.permits(order) {
            return Ok(());
        }

        // The order completes only after the next round, which reads the end offsets again.
        self.findings.obstacle(None, "checking the source for late records");
        if self.mirrors.mailboxes.order(self.mirror.id).as_ref() == Some(order) {
            norn_env::sometimes!("mirror has stored the last offsets before a promotion");
            let count = ready.len();
            let step = MirrorStep::Promote(ready.into_values().collect());
            request(self.mirrors, self.mirror.id, self.mark.epoch, step).await?;
            info!("mirror {} has promoted {count} topics", self.mirror.name);
        }
        Ok(())
    }
}

pub(super) async fn request(
    mirrors: &Mirrors,
    mirror: Uuid,
    epoch: u64,
    step: MirrorStep,
) -> Result<Response, RoundError> {
    let request = Request::ChangeMirrors(MirrorRequest::Supervised { mirror, epoch, step });
    Ok(mirrors.controller.request(request, clock::now() + CONTROLLER_TIMEOUT).await?)
}

/// How long an error may last without consequences: several rounds, and longer than an election at the source.
pub(super) fn tolerance(interval: Duration) -> Duration {
    (6 * interval).max(Duration::from_secs(3))
}

pub(super) async fn late() {
    if let Some(delay) = norn_env::fail_point!("mirror round is late") {
        clock::idle_for(delay).await;
    }
}
