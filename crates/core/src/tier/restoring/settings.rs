//! Summarizes the manifests of a topic, and adapts its settings to the cluster that restores it.
//!
//! The old cluster's defaults become settings of the topic. Norn's own default applies where a default of the
//! new cluster conflicts with tiering, rejects more records, or allows unclean elections. With too few
//! brokers, the topic gets fewer replicas and a `min.insync.replicas` that they can meet.

use std::collections::BTreeSet;

use norn_protocol::types::TopicId;
use uuid::Uuid;

use crate::{
    metadata::{
        ConfigError, ConfigLayers, ConfigMap, TIERED_SETTING, TOPIC_CONFIGS, TierConfig, TopicConfig,
        check_tier_change,
    },
    tier::{
        Manifest, Retention, Span, StoredTopic,
        api::{Restore, Source},
    },
};

const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];
/// With a lower value of one of these, a topic rejects records that it used to accept.
const ADMISSION_LIMITS: [&str; 3] =
    ["max.message.bytes", "message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];
const UNCLEAN_ELECTIONS: &str = "unclean.leader.election.enable";
const MIN_IN_SYNC: &str = "min.insync.replicas";
/// The amount that one command can copy within its timeout, assuming 5 MB/s and five objects per second in each partition.
const COPIED_BYTES_MAX: u64 = 4 << 30;
const COPIED_OBJECTS_MAX: usize = 4096;

/// The description of a topic according to the newest manifests of its partitions.
#[derive(Clone, Debug, Default)]
pub struct TopicScan {
    pub topic: StoredTopic,
    /// The store id of the cluster that wrote them; `None` below feature level 7.
    pub store: Option<Uuid>,
    /// Whether the latest manifest is a tombstone.
    pub is_deleted: bool,
    /// Whether a leader has put one of them, which proves that the topic has existed.
    pub was_led: bool,
    /// The topic from which this one was restored, or has forked.
    pub parent: Option<Source>,
    /// The topics whose objects it has taken over.
    pub owned: BTreeSet<TopicId>,
    defaults: ConfigMap,
    /// The time by which the oldest object expires.
    oldest_ms: Option<i64>,
    revivable_offsets: u64,
    revivable_bytes: u64,
    /// The highest object count of any partition, including deleted objects that can be restored.
    objects_max: usize,
}

impl TopicScan {
    /// Counts one more partition.
    pub fn add(&mut self, manifest: &Manifest) {
        let extension = &manifest.extension;
        let is_latest = self.topic.manifests == 0 || manifest.written_ms > self.topic.written_ms;
        if is_latest {
            self.is_deleted = extension.deleted_ms.is_some();
        }
        if !extension.defaults.is_empty() && (is_latest || self.defaults.is_empty()) {
            self.defaults = extension.defaults.clone();
        }
        self.topic.add(manifest);
        self.store = self.store.or(extension.store);
        self.was_led |= !manifest.is_of_restore();

        if let Some(origin) = manifest.origins.first() {
            let cluster = origin.prefix.cluster.to_string();
            self.parent = Some(Source { cluster, topic_id: origin.prefix.topic_id });
        }
        let owned = manifest.origins.iter().filter(|origin| origin.is_owned);
        self.owned.extend(owned.map(|origin| origin.prefix.topic_id));

        let oldest_ms = manifest.objects.first().map(|object| Span::of(object).newest_ms);
        self.oldest_ms = self.oldest_ms.into_iter().chain(oldest_ms).min();
        let revivals = manifest.revivals();
        self.objects_max = self.objects_max.max(manifest.objects.len() + revivals.len());
        let first = revivals.last().map_or(manifest.first_listed(), |oldest| oldest.offsets.start);
        let offsets = manifest.start.0.abs_diff(first.min(manifest.start).0);
        self.revivable_offsets = self.revivable_offsets.saturating_add(offsets);
        for object in revivals.iter().filter_map(|revival| revival.object) {
            self.revivable_bytes = self.revivable_bytes.saturating_add(object.bytes);
        }
    }

    /// Gives the topic its name and its settings in a cluster with the defaults `here`. Returns warnings for the operator.
    ///
    /// In its own cluster (`is_home`), a topic goes on inheriting the defaults that have not changed.
    pub fn fit(
        &mut self,
        requested: &Restore,
        here: &ConfigLayers<'_>,
        is_home: bool,
        now_ms: i64,
    ) -> Vec<String> {
        let chosen = &requested.configs;
        self.topic.name = requested.target_name().to_owned();
        // Throttles name the brokers of the old cluster.
        self.topic.configs.retain(|name, _| !name.ends_with(".replication.throttled.replicas"));
        self.topic.configs.extend(chosen.clone());
        self.set(TIERED_SETTING, "true");

        let mut warnings = vec![];
        let local = self.local_limits(here);
        if requested.with_deleted {
            let lifted = self.include_deleted(chosen);
            warnings.extend(self.explain(&lifted, "so that no deleted record expires again"));
        }
        let inherited = self.inherit(here, is_home);
        warnings.extend(self.explain(&inherited, "which it had from the defaults of its cluster"));
        let limited = self.limit_disks(local, here);
        warnings.extend(self.explain(&limited, "so that its longer retention does not fill the disks"));
        if !is_home {
            let lifted = self.topic.lift_retention(here);
            warnings.extend(self.explain(&lifted, "since the old cluster's defaults are unknown"));
        }
        if !chosen.contains_key("retention.ms") && self.expires_at_once(here, now_ms) {
            warnings.push(self.keep_expired(here));
        }

        for (name, former) in self.topic.resolve_conflicts(here, chosen) {
            warnings.push(format!(
                "it gets {name}={}, since {former} conflicts with its other settings in this cluster",
                self.topic.configs[name]
            ));
        }
        let replicas = i64::from(self.topic.replication_factor);
        let in_sync = self.topic.configs.get(MIN_IN_SYNC).and_then(|value| number(value));
        if replicas > 0 && in_sync > Some(replicas) && !chosen.contains_key(MIN_IN_SYNC) {
            self.set(MIN_IN_SYNC, &replicas.to_string());
            warnings.push(format!("it gets {MIN_IN_SYNC}={replicas}, since it has no more replicas"));
        }
        warnings
    }

    /// Checks the fitted settings as those of a tiered topic. Returns whether retention by time deletes records at once.
    pub fn check(&self, here: &ConfigLayers<'_>, now_ms: i64) -> Result<bool, ConfigError> {
        let layers = ConfigLayers { topic: &self.topic.configs, ..*here };
        TopicConfig::resolve(&layers)?;
        check_tier_change(false, &layers)?;
        Ok(self.expires_at_once(here, now_ms))
    }

    /// Whether a restore has the time to copy the objects of the fitted topic.
    pub fn is_copyable(&self) -> bool {
        self.topic.bytes <= COPIED_BYTES_MAX && self.objects_max <= COPIED_OBJECTS_MAX
    }

    /// Reads this one setting, since others may still conflict.
    fn retention_ms(&self, here: &ConfigLayers<'_>) -> Option<i64> {
        let layers = ConfigLayers { topic: &self.topic.configs, ..*here };
        let set = layers.value(TOPIC_CONFIGS.get("retention.ms").ok()?)?;
        number(&set.value).filter(|ms| *ms >= 0)
    }

    fn expires_at_once(&self, here: &ConfigLayers<'_>, now_ms: i64) -> bool {
        let age_ms = self.oldest_ms.map(|oldest_ms| now_ms.saturating_sub(oldest_ms));
        self.retention_ms(here).is_some_and(|keep_ms| age_ms > Some(keep_ms))
    }

    /// Disables time-based retention, to keep records that expired while nobody could read them. The local retention is
    /// unchanged. Returns the warning.
    fn keep_expired(&mut self, here: &ConfigLayers<'_>) -> String {
        let former = self.retention_ms(here).unwrap_or(-1);
        let local = self.local_limits(here);
        self.set("retention.ms", "-1");
        self.limit_disks(local, here);
        format!(
            "it gets retention.ms=-1, since its oldest records would expire at once. When its consumers have caught up, run \
             `norn topic config {} retention.ms={former}`",
            self.topic.name
        )
    }

    /// Counts the deleted records that can be restored. If there are any, removes the retention limits and returns the names of
    /// those settings.
    fn include_deleted(&mut self, chosen: &ConfigMap) -> Vec<&'static str> {
        if self.revivable_offsets == 0 {
            return vec![];
        }
        self.topic.offsets = self.topic.offsets.saturating_add(self.revivable_offsets);
        self.topic.bytes = self.topic.bytes.saturating_add(self.revivable_bytes);
        let lifted: Vec<_> = RETENTION.into_iter().filter(|name| !chosen.contains_key(*name)).collect();
        for name in &lifted {
            self.set(name, "-1");
        }
        lifted
    }

    /// Turns the old cluster's defaults into explicit settings of the topic. Returns those that differ from the defaults here.
    fn inherit(&mut self, here: &ConfigLayers<'_>, is_home: bool) -> Vec<&'static str> {
        let mut differing = vec![];
        if self.store.is_none() {
            return differing;
        }
        for def in TOPIC_CONFIGS.defs.iter().filter(|def| def.without_effect.is_none()) {
            if self.topic.configs.contains_key(def.name) {
                continue;
            }
            let present = here.value(def).map(|set| def.canonical(&set.value));
            let stored = self.defaults.get(def.name).filter(|value| def.check(value).is_ok());
            let former = match (stored, def.default, &present) {
                (Some(stored), ..) => def.canonical(stored),
                (None, Some(default), Some(present)) if is_harmful(def.name, default, present) => {
                    default.to_owned()
                }
                _ => continue,
            };

            let differs = present.as_ref() != Some(&former);
            if differs {
                differing.push(def.name);
            }
            // Another broker of this cluster may have other defaults.
            if differs || !is_home {
                self.set(def.name, &former);
            }
        }
        differing
    }

    /// Restores the local retention limits that rose only because the total limits did, and returns the names of those settings.
    fn limit_disks(&mut self, before: Retention, here: &ConfigLayers<'_>) -> Vec<&'static str> {
        let after = self.local_limits(here);
        let mut limited = vec![];
        for (name, before, after) in [
            ("local.retention.ms", before.ms, after.ms),
            ("local.retention.bytes", before.bytes, after.bytes),
        ] {
            let Some(limit) = before else { continue };
            let follows_total = self.topic.configs.get(name).is_none_or(|value| value == "-2");
            if follows_total && after.is_none_or(|after| after > limit) {
                self.set(name, &limit.to_string());
                limited.push(name);
            }
        }
        limited
    }

    fn local_limits(&self, here: &ConfigLayers<'_>) -> Retention {
        let config = TierConfig::resolve(&ConfigLayers { topic: &self.topic.configs, ..*here });
        config.ok().filter(|config| config.copies).unwrap_or_default().local
    }

    fn set(&mut self, name: &str, value: &str) {
        self.topic.configs.insert(name.to_owned(), value.to_owned());
    }

    fn explain(&self, names: &[&str], reason: &str) -> Option<String> {
        if names.is_empty() {
            return None;
        }
        let values: Vec<_> =
            names.iter().map(|name| format!("{name}={}", self.topic.configs[*name])).collect();
        Some(format!(
            "it gets {}, {reason}. `norn topic config {} --unset {}` applies this cluster's defaults",
            values.join(", "),
            self.topic.name,
            names.join(" --unset ")
        ))
    }
}

/// Whether the `present` value rejects or loses records that Norn's default keeps. Manifests always have the retention, and compaction
/// counts as a conflict.
fn is_harmful(name: &str, default: &str, present: &str) -> bool {
    if name == UNCLEAN_ELECTIONS {
        return present != default;
    }
    ADMISSION_LIMITS.contains(&name) && number(present) < number(default)
}

fn number(value: &str) -> Option<i64> {
    value.trim().parse().ok()
}
