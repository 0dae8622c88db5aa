//! One comparison of a mirror with its source: first topics and ACLs, then ends and offsets, and last a planned promotion.

use std::collections::BTreeMap;

use norn_core::{
    acl::Operation,
    controller::{MirrorRequest, MirrorStep, Promotion, Request, Response},
    group::{CopyMark, CopyRequest},
    metadata::{ConfigMap, Image, Mirror, MirrorStage},
    mirror::{
        acls,
        definition::{one_line, Selection},
        progress::{Reading, Tracker},
        status::{shortened, Report},
        topics::{self, found, original, Listed, Listing, TopicChange},
    },
    Millis,
};
use norn_env::{
    clock::{self, Duration, Instant},
    rand,
};
use norn_protocol::{types::TopicId, ErrorCode};
use tracing::info;
use uuid::Uuid;

use super::{
    findings::Findings,
    groups::GroupReader,
    mailbox::Order,
    offsets::{self, GroupOffsets},
    reader::{Reader, View},
    report::{count_groups, new_topics, taken},
    Mirrors,
};
use crate::groups::OFFSETS_TOPIC;

pub(super) const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// The changes in one request to the controller, which decides nothing else meanwhile.
const CHANGES_AT_ONCE: usize = 50;
/// The metadata learn when a topic was caught up once in this number of rounds, which is hourly by default.
const ROUNDS_PER_NOTE: u32 = 720;
/// A promotion needs a source that has not changed for two rounds, but for a time within these bounds.
const QUIET_MIN: Duration = Duration::from_secs(2);
const QUIET_MAX: Duration = Duration::from_secs(10);

/// What a supervisor keeps from round to round.
#[derive(Default)]
pub(super) struct Memory {
    pub report: Report,
    pub trackers: BTreeMap<TopicId, Tracker>,
    pub contact_at: Option<Instant>,
    pub skipped_groups: usize,
    /// Since when another cluster has answered in place of the source.
    replaced_at: Option<Instant>,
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
    pub async fn run(mut self) -> Result<(), String> {
        let began = clock::now();
        self.check_cluster().await?;
        self.memory.contact_at = Some(began);
        let mut warnings = self.follow_topics().await?;
        let image = self.mirrors.controller.image();
        if image.mirror(&self.mirror.name).is_some_and(|mirror| mirror.options.acls && !mirror.was_promoted) {
            if let Err(error) = self.follow_acls(&image).await {
                self.findings.error(None, &error);
            }
        }

        let readings = self.read(&image).await?;
        let (ready, offsets) = self.measure(&image, readings, began).await;
        late().await;
        warnings.extend(self.store(&offsets, false).await);
        self.memory.report.warnings = shortened(warnings);
        self.note(&image).await?;
        match self.order {
            Some(order) => self.promote(order, ready, offsets).await,
            None => Ok(()),
        }
    }

    async fn request(&mut self, step: MirrorStep) -> Result<Response, String> {
        request(self.mirrors, self.mirror.id, self.mark.epoch, step).await
    }

    async fn change(&mut self, changes: Vec<(String, TopicChange)>) -> Result<(), String> {
        for chunk in changes.chunks(CHANGES_AT_ONCE) {
            let step = MirrorStep::Topics(chunk.iter().map(|(_, change)| change.clone()).collect());
            let Response::Items(results) = self.request(step).await? else { continue };
            for ((topic, change), result) in chunk.iter().zip(results) {
                let mirror = &self.mirror.name;
                match (result, change) {
                    (Err(failure), _) => self.findings.error(Some(topic), &failure.message),
                    (Ok(()), TopicChange::Create { .. }) => {
                        info!("mirror {mirror} has created topic {topic}")
                    }
                    (Ok(()), TopicChange::Grow { total, .. }) => {
                        info!("mirror {mirror} has grown topic {topic} to {total} partitions")
                    }
                    (Ok(()), TopicChange::Configure { configs, .. }) => {
                        info!("mirror {mirror} has set {configs:?} on topic {topic}")
                    }
                    (Ok(()), TopicChange::Halt { .. } | TopicChange::CaughtUp { .. }) => {}
                }
            }
        }
        Ok(())
    }

    async fn check_cluster(&mut self) -> Result<(), String> {
        let expected = &self.mirror.source_cluster;
        let seen = &self.view.cluster_id;
        if seen == expected {
            self.memory.replaced_at = None;
            return Ok(());
        }

        let reason =
            one_line(&format!("the source is another cluster now: its id was {expected}, and is {seen}"));
        // The mirror's addresses may lead elsewhere while the leaders still fetch from the true source.
        let since = *self.memory.replaced_at.get_or_insert_with(clock::now);
        let lasted = clock::now().saturating_duration_since(since);
        let copies = self.mirrors.copies(&self.mirrors.controller.image(), &self.mirror.name).await;
        let has_fetched = copies
            .values()
            .flatten()
            .flatten()
            .any(|copy| copy.since_fetch.is_some_and(|time| time < lasted));
        if has_fetched {
            self.memory.replaced_at = None;
        }
        if has_fetched || lasted < tolerance(self.mirrors.interval) {
            return Err(reason);
        }

        let mut halts = vec![];
        for (topic, origin) in self.mirrors.controller.image().topics_of_mirror(&self.mirror.name) {
            if origin.is_copying() {
                let halt = TopicChange::Halt { id: topic.id, reason: reason.clone() };
                halts.push((topic.name.to_string(), halt));
            }
        }
        self.change(halts).await?;
        Err(reason)
    }

    /// Returns warnings.
    async fn follow_topics(&mut self) -> Result<Vec<String>, String> {
        let image = self.mirrors.controller.image();
        let view = self.view;
        let compared = topics::compare(&image, &self.mirror.name, self.selection, &view.topics);
        self.memory.report.new = new_topics(view, &compared.new);
        note_unreadable(&view.topics, &compared.unreadable, self.findings);
        let names = [compared.new, compared.continued].concat();
        let configs = self.reader.configs(None, &names, self.findings).await?;
        let mut changes = vec![];
        let mut changed = vec![];
        for (name, source) in names.iter().filter_map(|name| Some((name, found(&view.topics, name)?))) {
            let fresh = (Millis(clock::wall_ms()), || TopicId(Uuid::from_bytes(rand::uuid_bytes())));
            let of_topic = topics::changes(&image, name, source, configs.get(name), fresh);
            changed.extend(of_topic.first().map(|_| name.clone()));
            changes.extend(of_topic.into_iter().map(|change| (name.clone(), change)));
        }
        if !changes.is_empty() {
            self.keep_agreed(&mut changes).await;
            self.reader.confirm(view, &changed).await?;
            late().await;
            self.change(changes).await?;
        }
        if let Err(error) = self.halt_gone(&image, compared.doubtful).await {
            self.findings.error(None, &error);
        }
        Ok(taken(&compared.taken))
    }

    /// Drops the new values of settings that not all brokers have. An outdated `cleanup.policy` could remove records for good.
    async fn keep_agreed(&mut self, changes: &mut Vec<(String, TopicChange)>) {
        for broker in &self.view.brokers {
            let mut names = vec![];
            for (name, change) in changes.iter() {
                if matches!(change, TopicChange::Configure { .. }) {
                    names.push(name.clone());
                }
            }
            let said = self.reader.configs(Some(*broker), &names, self.findings).await;
            let said: BTreeMap<String, ConfigMap> =
                said.inspect_err(|error| self.findings.error(None, error)).unwrap_or_default();
            changes.retain_mut(|(name, change)| {
                let TopicChange::Configure { configs, .. } = change else { return true };
                let count = configs.len();
                configs.retain(|key, value| {
                    said.get(name.as_str()).and_then(|all| all.get(key)) == Some(&*value)
                });
                if configs.len() < count {
                    self.findings
                        .obstacle(Some(name.as_str()), "the source's brokers disagree about its settings");
                }
                !configs.is_empty()
            });
        }
    }

    /// Halts those of the topics that no broker of the source has any more.
    async fn halt_gone(&mut self, image: &Image, mut names: Vec<String>) -> Result<(), String> {
        let mut halts = vec![];
        for broker in &self.view.brokers {
            if names.is_empty() {
                break;
            }
            let listing = self.reader.look_up(self.view, Some(*broker), &names).await?;
            halts.clear();
            for topic in names.iter().filter_map(|name| image.topic_by_name(name)) {
                let name = topic.name.to_string();
                match topics::halt_reason(&listing, topic) {
                    Some(reason) => {
                        halts.push((name, TopicChange::Halt { id: topic.id, reason: reason.to_owned() }))
                    }
                    None => note_unreadable(&listing, &[name], self.findings),
                }
            }
            names = halts.iter().map(|(name, _)| name.clone()).collect();
        }
        self.change(halts).await
    }

    async fn follow_acls(&mut self, image: &Image) -> Result<(), String> {
        let wanted = self.reader.acls(None, self.findings).await?;
        let (added, removed) = acls::changes(image, &self.mirror.name, &wanted);
        let more = added.len();
        let fewer = removed.len();
        if more + fewer > 0 {
            // One broker with old metadata must not bring back a revoked grant.
            for broker in &self.view.brokers {
                if self.reader.acls(Some(*broker), self.findings).await? != wanted {
                    return Err("the source's brokers disagree about its ACLs".to_owned());
                }
            }
            self.request(MirrorStep::Acls { added, removed }).await?;
            info!("mirror {} has added {more} ACLs, and removed {fewer}", self.mirror.name);
        }
        Ok(())
    }

    /// Reads the topics that are being copied. Of promoted ones it reads only the ends, which show late records.
    async fn read(&mut self, image: &Image) -> Result<BTreeMap<String, Reading>, String> {
        let view = self.view;
        let has_groups = !self.mirror.options.groups.is_empty();
        let mut topics = image.topics_of_mirror(&self.mirror.name);
        topics.retain(|(topic, origin)| origin.halt().is_none() && original(&view.topics, topic).is_some());
        let mut names: Vec<_> = topics.iter().map(|(topic, _)| topic.name.to_string()).collect();
        // A broker lists only the groups that it coordinates. So all are listed only if each of their partitions is led.
        if has_groups && self.order.is_some() {
            names.push(OFFSETS_TOPIC.to_owned());
        }

        let mut all_ends = self.reader.ends(view, &names, self.findings).await;
        if all_ends.get(OFFSETS_TOPIC).is_some_and(|ends| ends.contains(&None)) {
            self.findings.obstacle(None, "some groups of the source have no coordinator");
        }

        let mut readings = BTreeMap::new();
        for (topic, origin) in topics {
            let Some((ends, source)) = all_ends.remove(&*topic.name).zip(found(&view.topics, &topic.name))
            else {
                continue;
            };
            let known = self.memory.report.source_ends.entry(topic.id).or_default();
            known.resize(known.len().max(ends.len()), None);
            for (known, end) in known.iter_mut().zip(&ends) {
                *known = end.or(*known);
            }
            if origin.is_copying() {
                readings.insert(
                    topic.name.to_string(),
                    Reading { leaders: source.leaders.clone(), ends, commits: vec![] },
                );
            } else if matches!(origin.stage, MirrorStage::Promoted { is_forced: false, .. })
                && ends.contains(&None)
            {
                self.findings.obstacle(
                    Some(&topic.name),
                    "it is promoted, and the source must say whether it has late records",
                );
            }
        }
        if has_groups && !readings.is_empty() {
            let mut groups =
                GroupReader::new(self.reader, &mut readings, self.findings, self.order.is_some());
            groups.read_all(&view.brokers, self.selection).await;
            let read: Vec<_> = readings
                .iter()
                .filter(|(_, reading)| !reading.commits.is_empty())
                .map(|(name, _)| name.clone())
                .collect();
            self.reader.confirm(view, &read).await?;
        }
        self.memory.report.groups = count_groups(&readings);
        Ok(readings)
    }

    /// Compares the readings with the partitions here. Returns the topics that could be promoted, and the offsets to store.
    async fn measure(
        &mut self,
        image: &Image,
        mut readings: BTreeMap<String, Reading>,
        began: Instant,
    ) -> (BTreeMap<String, Promotion>, Vec<GroupOffsets>) {
        let now = clock::now();
        let wall = Millis(clock::wall_ms());
        let interval = self.mirrors.interval;
        let copies = self.mirrors.copies(image, &self.mirror.name).await;
        let mut ready = BTreeMap::new();
        let mut offsets = vec![];
        for (topic, origin) in image
            .topics_of_mirror(&self.mirror.name)
            .into_iter()
            .filter(|(topic, _)| topic.mirrored().is_some())
        {
            let name = topic.name.to_string();
            let Some((reading, copied)) = readings.remove(&name).zip(copies.get(&topic.id)) else {
                self.findings.obstacle(Some(&name), "it cannot be compared with the source");
                continue;
            };
            offsets.extend(GroupOffsets::of(topic, &reading.commits, copied));

            let tracker = self.memory.trackers.entry(topic.id).or_insert_with(|| Tracker::new(origin));
            tracker.observe(topic, reading, copied, now, wall);
            match tracker.ready(copied, began, (2 * interval).clamp(QUIET_MIN, QUIET_MAX)) {
                Ok(ends) => {
                    ready.insert(name, Promotion::of(topic, ends));
                }
                Err(wait) => self.findings.obstacle(Some(&name), &wait),
            }
        }
        (ready, offsets)
    }

    /// Tells the metadata when the topics were caught up, where that is due.
    async fn note(&mut self, image: &Image) -> Result<(), String> {
        let interval = self.mirrors.interval * ROUNDS_PER_NOTE;
        let mut notes = vec![];
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            if !origin.is_copying() {
                continue;
            }
            let Some(tracker) = self.memory.trackers.get(&topic.id) else { continue };
            let note = tracker.note(topic, interval, !self.findings.has_error(&topic.name));
            notes.extend(note.map(|note| (topic.name.to_string(), note)));
        }
        self.change(notes).await
    }

    /// Returns a warning for each group that is skipped.
    async fn store(&mut self, all: &[GroupOffsets], is_last: bool) -> Vec<String> {
        let mut skipped = BTreeMap::new();
        for (GroupOffsets { group, topic, .. }, error) in
            offsets::store(self.mirrors, self.mark, is_last, all).await
        {
            match error {
                CopyRequest::COMMITTED_HERE => {
                    skipped.insert(
                        group,
                        format!("group {group} has committed offsets here, which are not replaced"),
                    );
                }
                ErrorCode::NonEmptyGroup => {
                    let text = format!("group {group} has members here, so its offsets are not copied");
                    self.findings.obstacle(Some(topic), &text);
                    skipped.insert(group, text);
                }
                _ => {
                    // A recovery from a lost majority may have set the epoch back.
                    if error == CopyRequest::OUTDATED {
                        self.memory.epoch = None;
                    }
                    self.findings.error(
                        Some(topic),
                        &format!("the offsets of group {group} are not stored here: {error:?}"),
                    );
                }
            }
        }
        self.memory.skipped_groups = skipped.len();
        skipped.into_values().collect()
    }

    async fn promote(
        &mut self,
        order: &Order,
        mut ready: BTreeMap<String, Promotion>,
        mut offsets: Vec<GroupOffsets>,
    ) -> Result<(), String> {
        ready.retain(|name, _| order.topics.is_empty() || order.topics.contains(name));
        if ready.is_empty() || order.dry_run || !self.findings.waits(&order.topics).is_empty() {
            return Ok(());
        }

        // A broker that has lost its cluster still answers, with ends and offsets that no longer change.
        let names: Vec<_> = ready.keys().cloned().chain([OFFSETS_TOPIC.to_owned()]).collect();
        for broker in &self.view.brokers {
            let listing = self.reader.look_up(self.view, Some(*broker), &names).await?;
            if let Some(name) =
                names.iter().find(|name| found(&listing, name) != found(&self.view.topics, name))
            {
                return Err(format!("the source's brokers disagree about topic {name}"));
            }
        }
        offsets.retain(|offset| ready.contains_key(&offset.topic));
        self.store(&offsets, true).await;
        if !self.findings.waits(&order.topics).is_empty() {
            return Ok(());
        }

        // The order is done only after the next round, which reads the ends again.
        self.findings.obstacle(None, "the source is checked for late records");
        if self.mirrors.mailboxes.order(self.mirror.id).as_ref() == Some(order) {
            norn_env::sometimes!("mirror has stored the last offsets before a promotion");
            let count = ready.len();
            self.request(MirrorStep::Promote(ready.into_values().collect())).await?;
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
) -> Result<Response, String> {
    let request = Request::ChangeMirrors(MirrorRequest::Supervised { mirror, epoch, step });
    mirrors
        .controller
        .request(request, clock::now() + CONTROLLER_TIMEOUT)
        .await
        .map_err(|error| error.to_string())
}

/// How long an error may last without consequences: several rounds, and longer than an election at the source.
pub(super) fn tolerance(interval: Duration) -> Duration {
    (6 * interval).max(Duration::from_secs(3))
}

async fn late() {
    if let Some(delay) = norn_env::fail_point!("mirror round is late") {
        clock::sleep(delay).await;
    }
}

/// Whether the mirror has topics, and all of them are promoted. Its source may then be taken apart.
pub(super) fn is_promoted(image: &Image, mirror: &str) -> bool {
    let topics = image.topics_of_mirror(mirror);
    !topics.is_empty() && topics.iter().all(|(topic, _)| topic.mirrored().is_none())
}

pub(super) fn note_unreadable(listing: &Listing, names: &[String], findings: &mut Findings) {
    for name in names {
        match listing.get(name) {
            Some(Listed::Denied) => findings.deny(Some(name), Operation::Read, &format!("topic {name}")),
            _ => findings.error(Some(name), "not all brokers of the source describe it"),
        }
    }
}
