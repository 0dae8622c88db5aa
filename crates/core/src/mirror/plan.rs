//! Compares a source's topics with this cluster. The result lists the changes that the mirror makes here, and the remaining
//! incompatibilities.
//!
//! The check before a migration and each polling round build the same plan. A round completes it with the controller's responses.
//! The check uses a dry run on a copy of the metadata instead.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::ErrorCode;
use norn_protocol::types::TopicId;
use serde::{Deserialize, Serialize};

use super::defaults::Defaults;
use super::incompatibility::{Incompatibility, IncompatibilityKind};
use super::settings::Following;
use super::topics::{Comparison, Listing, TopicChange, changes, found};
use super::translation::SourceSettings;
use crate::Millis;
use crate::controller::{ControllerConfig, ControllerError, Failure, rehearse_updates};
use crate::health::Partitions;
use crate::metadata::{ConfigMap, CopiedSettings, Image, Topic};

const UNGROWN: &str = "cannot get the source's new partitions. Accepting this does not allow a planned promotion of the \
     topic. Promote this topic alone with --force, which leaves their records behind, or remove the cause";

/// A change of a topic, with its replication factor and the origins of its settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TopicUpdate {
    pub change: TopicChange,
    /// The settings that a [`TopicChange::Configure`] also removes.
    pub unset: Vec<String>,
    /// The source's replicas, for a [`TopicChange::Create`].
    pub(crate) replicas: Option<usize>,
    pub(crate) copied: Option<CopiedSettings>,
}

impl From<TopicChange> for TopicUpdate {
    fn from(change: TopicChange) -> TopicUpdate {
        TopicUpdate { change, unset: vec![], replicas: None, copied: None }
    }
}

/// The outcome of one comparison.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    pub updates: Vec<(String, TopicUpdate)>,
    pub incompatibilities: Vec<Incompatibility>,
    /// The topics that this cluster will get.
    pub new: Vec<String>,
    /// The topics with a change that waits until the source's brokers agree.
    pub disputed: Vec<String>,
    /// The transient failures, by topic. The next round is unlikely to repeat them.
    pub errors: Vec<(String, Failure)>,
    /// The topics that each remark concerns.
    remarks: BTreeMap<String, Vec<String>>,
}

impl Plan {
    /// Builds the plan. `compared` must come from `image` and `listing`. `settings` lacks the topics that the source has not
    /// described.
    pub fn of(
        image: &Image,
        defaults: &Defaults,
        compared: &Comparison,
        listing: &Listing,
        settings: &BTreeMap<String, SourceSettings>,
        now: Millis,
        mut new_id: impl FnMut() -> TopicId,
    ) -> Plan {
        let incompatibilities = compared.taken.iter().map(|name| taken(image, name)).collect();
        let mut plan = Plan { incompatibilities, new: compared.new.clone(), ..Plan::default() };
        for name in compared.new.iter().chain(&compared.continued) {
            let original = found(listing, name).expect("the source has each topic that is new or continued");
            let topic = image.topic_by_name(name).map(|topic| &**topic);
            assert!(
                topic.is_none_or(|topic| topic.mirrored().is_some()),
                "a mirror may change only mirrored topics"
            );
            let source = settings.get(name);
            let following = source.map(|source| Following::new(image, defaults, source, topic));
            let configs = following.as_ref().map(|following| &following.configs);
            let mut updates: Vec<_> = changes(image, name, original, configs, (now, &mut new_id))
                .into_iter()
                .map(TopicUpdate::from)
                .collect();
            debug_assert!(
                updates.iter().all(|update| has_effect(&update.change, topic)),
                "each update that a mirror requests must have an effect: {updates:?}"
            );

            if let (Some(source), Some(following)) = (source, following) {
                plan.note(name, &following);
                complete(&mut updates, topic, source.replicas, following);
            }
            if cfg!(debug_assertions) {
                super::invariants::check_updates(topic, source, &updates);
            }
            plan.updates.extend(updates.into_iter().map(|update| (name.clone(), update)));
        }
        plan.note_spellings(image);
        plan
    }

    fn note(&mut self, topic: &str, following: &Following<'_>) {
        self.incompatibilities.extend(following.incompatibilities(topic));
        for remark in following.remarks() {
            self.remarks.entry(remark).or_default().push(topic.to_owned());
        }
        if following.is_disputed {
            self.disputed.push(topic.to_owned());
        }
    }

    /// Warns about topic names that differ only in case. On a case-insensitive file system the later topic stays offline, which
    /// the health report shows and which blocks its planned promotion.
    fn note_spellings(&mut self, image: &Image) {
        const REMARK: &str = "another topic's name differs only in case, which needs data directories on a case-sensitive \
             file system";
        if self.new.is_empty() {
            return;
        }
        let mut seen: BTreeSet<_> = image.topics().map(|topic| topic.name.to_ascii_lowercase()).collect();
        for name in &self.new {
            if !seen.insert(name.to_ascii_lowercase()) {
                self.remarks.entry(REMARK.to_owned()).or_default().push(name.clone());
            }
        }
    }

    /// The existing topics whose settings would change. Each broker of the source must confirm those.
    pub fn reconfigured(&self) -> Vec<String> {
        let updates =
            self.updates.iter().filter(|(_, update)| matches!(update.change, TopicChange::Configure { .. }));
        updates.map(|(topic, _)| topic.clone()).collect()
    }

    /// Completes the plan with a dry run of a controller with these settings.
    pub fn rehearse(&mut self, config: &ControllerConfig, image: &Image, mirror: &str) {
        let updates = self.updates.iter().map(|(_, update)| update.clone()).collect();
        self.conclude(rehearse_updates(config, image, mirror, updates));
    }

    /// Completes the plan with the controller's result for each update.
    pub fn conclude(&mut self, results: Vec<Result<(), Failure>>) {
        assert_eq!(results.len(), self.updates.len(), "each update has an answer");
        let mut uncreated = BTreeSet::new();
        let mut rejections = vec![];
        for ((topic, update), result) in std::mem::take(&mut self.updates).into_iter().zip(results) {
            let Err(failure) = result else { continue };
            if is_passing(&failure) {
                self.errors.push((topic, failure));
                continue;
            }

            let (subject, what) = match update.change {
                TopicChange::Create { .. } => {
                    uncreated.insert(topic.clone());
                    (topic.clone(), "is not copied, since this cluster rejects it")
                }
                TopicChange::Grow { .. } => (format!("{topic}:partitions"), UNGROWN),
                _ => (format!("{topic}:settings"), "cannot get the source's settings"),
            };
            let text = format!("topic {topic} {what}: {failure}");
            rejections.push(Incompatibility::new(
                IncompatibilityKind::Rejected,
                &subject,
                vec![topic],
                &text,
            ));
        }

        // The settings and replicas of a topic that does not exist here cannot differ.
        self.new.retain(|topic| !uncreated.contains(topic));
        self.incompatibilities
            .retain(|incompatibility| !incompatibility.topics.iter().any(|topic| uncreated.contains(topic)));
        self.incompatibilities.extend(rejections);
    }

    /// Topics with the same remark share a line.
    pub fn warnings(&self) -> Vec<String> {
        let mut lines = vec![];
        for (remark, topics) in &self.remarks {
            let mut names = Partitions::default();
            for topic in topics {
                names.add(topic);
            }
            let noun = if names.count == 1 { "topic" } else { "topics" };
            lines.push(format!("{noun} {names}: {remark}"));
        }
        lines
    }
}

/// Whether the change would make the topic differ from its current state.
fn has_effect(change: &TopicChange, topic: Option<&Topic>) -> bool {
    let Some(topic) = topic else { return matches!(change, TopicChange::Create { .. }) };
    match change {
        TopicChange::Create { .. } => false,
        TopicChange::Grow { total, .. } => *total > topic.partition_count(),
        TopicChange::Configure { configs, .. } => {
            configs.iter().any(|(name, value)| topic.configs.get(name) != Some(value))
        }
        TopicChange::Halt { .. } | TopicChange::CaughtUp { .. } => true,
    }
}

/// Adds what a [`TopicChange`] cannot express to the updates of one topic.
fn complete(
    updates: &mut Vec<TopicUpdate>,
    topic: Option<&Topic>,
    replicas: usize,
    following: Following<'_>,
) {
    let Some(topic) = topic else {
        let [creation] = &mut updates[..] else { unreachable!("one change creates a topic") };
        creation.replicas = Some(replicas);
        creation.copied = Some(following.copied);
        return;
    };
    let unset: Vec<_> =
        topic.configs.keys().filter(|name| !following.configs.contains_key(*name)).cloned().collect();
    let former = topic.copied_settings();
    assert!(
        unset.iter().all(|name| former.optional.contains_key(name)),
        "a mirror may remove only settings that it has set"
    );
    if unset.is_empty() && following.copied == *former {
        return;
    }

    if !updates.first().is_some_and(|update| matches!(update.change, TopicChange::Configure { .. })) {
        updates.insert(0, TopicChange::Configure { id: topic.id, configs: ConfigMap::new() }.into());
    }
    updates[0].unset = unset;
    updates[0].copied = Some(following.copied);
}

/// Returns whether the failure is transient or caused by other updates in the request, and not by the topic itself.
fn is_passing(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::TopicAlreadyExists | ErrorCode::BrokerNotAvailable)
        || *failure == Failure::from(ControllerError::BatchTooLarge)
}

fn taken(image: &Image, name: &str) -> Incompatibility {
    let reason =
        match (image.topic_by_name(name).and_then(|topic| topic.origin()), image.colliding_topic(name)) {
            (Some(origin), _) => format!("mirror {} has copied a topic of that name", origin.mirror),
            (None, Some(other)) => format!("its name collides with that of topic {other} here"),
            (None, None) => "this cluster has a topic of that name".to_owned(),
        };
    let text = format!(
        "topic {name} is not copied, since {reason}. Delete the topic here, or exclude the source's \
         topic with --exclude-topics"
    );
    Incompatibility::of_topic(IncompatibilityKind::Taken, name, &text)
}
