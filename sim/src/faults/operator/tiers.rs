//! Switches a topic's tiering while clients use it (KIP-950). The checks follow the metadata, so a topic may end in any mode.

use norn_core::metadata::{TIERED_SETTING, Topic};
use serde::{Deserialize, Serialize};

use super::{Operator, pause};
use crate::faults::Fault;

/// How often a switch is tried. It is refused below its feature level, and while the store fails.
const ATTEMPTS: usize = 12;
const LOCAL_LIMITS: [&str; 2] = ["local.retention.ms", "local.retention.bytes"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TierMode {
    On,
    /// The store keeps its records, and gets no new ones.
    Paused,
    /// The records that only the store has are deleted.
    Off,
}

impl Operator {
    pub(super) async fn switch_tier(&mut self, change: &Fault) {
        let Fault::SwitchTier { ref topic, mode, for_ms } = *change else { return };
        self.begin(change);
        self.set_mode(topic, mode).await;
        if mode != TierMode::On {
            self.injector.wait_ms(for_ms).await;
            self.set_mode(topic, TierMode::On).await;
        }
    }

    async fn set_mode(&mut self, topic: &str, mode: TierMode) {
        let planned = self.plan_of(topic).map(|plan| plan.configs).unwrap_or_default();
        let mut settings = match mode {
            TierMode::On => vec![
                (TIERED_SETTING, Some("true")),
                ("remote.log.copy.disable", None),
                ("cleanup.policy", None),
            ],
            TierMode::Paused => vec![("remote.log.copy.disable", Some("true"))],
            TierMode::Off => {
                vec![(TIERED_SETTING, Some("false")), ("remote.log.delete.on.disable", Some("true"))]
            }
        };

        // Without uploads, the local retention limits must equal the total limits.
        let limit = |name: &str| {
            if mode == TierMode::Paused { Some("-2") } else { planned.get(name).map(String::as_str) }
        };
        settings.extend(LOCAL_LIMITS.map(|name| (name, limit(name))));

        let has_all = |topic: &Topic| {
            settings.iter().all(|(name, value)| topic.configs.get(*name).map(String::as_str) == *value)
        };
        for _ in 0..ATTEMPTS {
            if !self.has_faults()
                || self.newest.image().topic_by_name(topic).is_none_or(|topic| has_all(topic))
            {
                return;
            }
            for (name, value) in &settings {
                self.history.set_setting(topic, name, value.map(str::to_owned));
            }
            self.tools().configure_all(topic, &settings).await;
            pause().await;
        }
    }
}
