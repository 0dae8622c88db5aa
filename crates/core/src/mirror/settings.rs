//! Decides which settings the copy of a topic has, and how they differ from those of its original.
//!
//! Until its promotion, a mirrored topic explicitly sets every setting that affects which records it keeps. So no default of this
//! cluster can remove a record.

use norn_protocol::types::TopicId;

use super::defaults::{Defaults, has_value};
use super::incompatibility::{Incompatibility, IncompatibilityKind};
use super::topics::{COPIED_SETTINGS, OPTIONAL_SETTINGS};
use super::translation::{FLUSH_MODE, MIN_IN_SYNC, SourceSettings, UNCLEAN_ELECTIONS};
use crate::metadata::{
    ConfigLayers, ConfigMap, CopiedSettings, Image, TIERED_SETTING, Topic, is_tiered, unkept_sync_interval,
};

/// A mirrored topic, as it will be once it has adopted its source's settings.
pub(super) struct Following<'a> {
    image: &'a Image,
    defaults: &'a Defaults,
    source: &'a SourceSettings,
    /// The fewest replicas that a partition has here.
    replicas: usize,
    /// All settings of the topic itself, with those of the operator.
    pub configs: ConfigMap,
    pub copied: CopiedSettings,
    /// Whether a change waits until the source's brokers agree.
    pub is_disputed: bool,
}

impl<'a> Following<'a> {
    /// Computes the settings of a mirrored topic. `topic` is `None` if it does not exist here yet.
    pub fn new(
        image: &'a Image,
        defaults: &'a Defaults,
        source: &'a SourceSettings,
        topic: Option<&Topic>,
    ) -> Following<'a> {
        let present = topic
            .and_then(|topic| topic.partitions().map(|(_, partition)| partition.replication_factor()).min());
        let requested = source.replicas.max(defaults.replicas);
        let mut following = Following {
            image,
            defaults,
            source,
            replicas: present.unwrap_or_else(|| requested.min(staying_brokers(image))),
            configs: topic.map(|topic| topic.configs.clone()).unwrap_or_default(),
            copied: topic.map(|topic| topic.copied_settings().clone()).unwrap_or_default(),
            is_disputed: false,
        };
        for name in COPIED_SETTINGS {
            following.follow_copied(name);
        }
        for name in OPTIONAL_SETTINGS {
            following.follow_optional(name, source.values.get(name).map(|value| value.text.clone()));
        }
        following.follow_min_in_sync();
        assert!(following.copied.inherited.iter().all(|name| COPIED_SETTINGS.contains(&name.as_str())));
        following
    }

    fn follow_copied(&mut self, name: &'static str) {
        let source = self.source;
        let Some(value) = source.values.get(name) else { return };
        if !self.set_if_agreed(name, Some(value.text.clone())) {
            return;
        }
        if value.is_own {
            self.copied.inherited.remove(name);
        } else {
            self.copied.inherited.insert(name.to_owned());
        }
    }

    fn follow_optional(&mut self, name: &'static str, wanted: Option<String>) {
        let is_kept = wanted.is_none() && self.is_local(name);
        if !is_kept && !self.set_if_agreed(name, wanted.clone()) {
            return;
        }
        match wanted {
            Some(value) => self.copied.optional.insert(name.to_owned(), value),
            None => self.copied.optional.remove(name),
        };
    }

    /// Adopts the source's `min.insync.replicas`, but never less than this cluster's default. A value that the operator has set
    /// is kept, since it may keep the topic available.
    fn follow_min_in_sync(&mut self) {
        let needed = self.needed_in_sync();
        let default = self.image.min_insync_replicas_of(TopicId::NONE);
        let is_own = self.source.values.get(MIN_IN_SYNC).is_some_and(|value| value.is_own);
        let is_wanted = needed > default || (is_own && needed == default && needed > 1);
        let wanted = (is_wanted && !self.is_local(MIN_IN_SYNC)).then(|| needed.to_string());
        self.follow_optional(MIN_IN_SYNC, wanted);
    }

    fn needed_in_sync(&self) -> usize {
        self.source.min_in_sync().min(self.replicas)
    }

    /// Whether the topic has a value that is not known to be the mirror's.
    fn is_local(&self, name: &str) -> bool {
        self.configs.get(name).is_some_and(|value| self.copied.optional.get(name) != Some(value))
    }

    /// Returns whether the source's brokers agree about the setting.
    fn set_if_agreed(&mut self, name: &'static str, value: Option<String>) -> bool {
        if self.source.disputed.contains(name) {
            self.is_disputed |= self.configs.get(name) != value.as_ref();
            return false;
        }
        match value {
            Some(value) => self.configs.insert(name.to_owned(), value),
            None => self.configs.remove(name),
        };
        true
    }

    fn on_any_broker(&self, holds: impl Fn(&ConfigLayers<'_>) -> bool) -> bool {
        self.defaults.layers(self.image, &self.configs).any(|layers| holds(&layers))
    }

    pub fn incompatibilities(&self, topic: &str) -> Vec<Incompatibility> {
        let mut all = vec![];
        if let Some(version) = &self.source.old_format {
            let text = format!(
                "topic {topic} has message.format.version={version} at the source, and a mirror cannot read formats below 0.11. \
                 Raise it there and let the old records expire, or leave the topic out with --exclude-topics. If the copy halts, \
                 accepting this is not enough: promote this topic alone with --force, and then the others as planned"
            );
            all.push(Incompatibility::of_topic(IncompatibilityKind::Format, topic, &text));
        }
        if self.replicas < self.source.replicas {
            let advice = if staying_brokers(self.image) < self.source.replicas {
                "Add brokers, and give its partitions more replicas with a reassignment"
            } else {
                "Give its partitions more replicas with a reassignment"
            };
            let text = format!(
                "topic {topic} has {} replicas at the source, and only {} here. {advice}",
                self.source.replicas, self.replicas
            );
            all.push(Incompatibility::of_topic(IncompatibilityKind::Replicas, topic, &text));
        }

        let mut of_setting = |name: &str, text: String| {
            all.push(Incompatibility::new(
                IncompatibilityKind::Setting,
                &format!("{topic}:{name}"),
                vec![topic.to_owned()],
                &text,
            ));
        };
        for (name, value) in &self.source.unsupported {
            let instead = self
                .configs
                .get(*name)
                .map_or_else(String::new, |here| format!(", so the copy has '{here}'"));
            of_setting(
                name,
                format!(
                    "topic {topic} has {name}={value} at the source, which Norn does not support{instead}. Change it at the source"
                ),
            );
        }
        for Weakness { name, needed, effect } in self.weaknesses() {
            of_setting(
                name,
                format!(
                    "topic {topic} {effect}. Once it exists here, run `norn topic config {topic} {name}={needed}`"
                ),
            );
        }
        all
    }

    fn weaknesses(&self) -> Vec<Weakness> {
        let mut all = vec![];
        let mut add = |name: &'static str, needed: &str, effect: &'static str| {
            all.push(Weakness { name, needed: needed.to_owned(), effect });
        };
        let own = self.configs.get(MIN_IN_SYNC).and_then(|value| value.parse::<usize>().ok());
        if own.is_some_and(|own| own < self.needed_in_sync()) && self.is_local(MIN_IN_SYNC) {
            let effect = "needs fewer replicas for acks=all here than at the source";
            add(MIN_IN_SYNC, &self.needed_in_sync().to_string(), effect);
        }
        if !self.source.elects_uncleanly
            && self.on_any_broker(|layers| has_value(layers, UNCLEAN_ELECTIONS, "true"))
        {
            add(
                UNCLEAN_ELECTIONS,
                "false",
                "may lose records to unclean elections here, but not at the source",
            );
        }
        let never_syncs = |layers: &ConfigLayers<'_>| {
            has_value(layers, FLUSH_MODE, "async") && unkept_sync_interval(layers).is_ok()
        };
        if self.source.is_synced && self.on_any_broker(never_syncs) {
            add(FLUSH_MODE, "sync", "is synced to disk at the source, but not here");
        }
        if self.source.is_tiered && !is_tiered(&self.configs) {
            add(
                TIERED_SETTING,
                "true",
                "is tiered at the source, and all its records take local disk space here",
            );
        }
        all
    }

    /// Remarks on settings that change neither the records nor their safety. Each is the same for all topics that it concerns.
    pub fn remarks(&self) -> Vec<String> {
        let mut all = vec![];
        for (name, value) in &self.source.uncopied {
            if !self.configs.contains_key(name) && !self.defaults.all_give(self.image, name, value) {
                all.push(format!("the source's {name} is not copied"));
            }
        }
        // The value may be the operator's, or one that the source has unset while this cluster had feature level 6.
        for name in OPTIONAL_SETTINGS.into_iter().filter(|name| self.is_local(name)) {
            all.push(format!(
                "{name} is set here, but not at the source; `norn topic config --unset` removes it"
            ));
        }
        all
    }
}

/// A local setting under which the copy is less safe than its original.
struct Weakness {
    name: &'static str,
    /// The value that removes the incompatibility.
    needed: String,
    effect: &'static str,
}

/// The brokers that can get replicas. One that is down counts, so that a restart gives no topic fewer replicas permanently.
pub(crate) fn staying_brokers(image: &Image) -> usize {
    image.brokers().filter(|broker| !image.is_leaving(broker.node)).count()
}
