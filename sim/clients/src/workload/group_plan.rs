//! The topics and clients of groups with the consumer protocol (KIP-848), as data.

use norn_env::seeded::Stream;
use serde::{Deserialize, Serialize};

use super::plan::{Plan, Role, TopicPlan};

/// The name prefix of these groups' topics. The topics have no records.
pub const PREFIX: &str = "sub-";
/// The topics that grow, and are never deleted.
pub const LASTING: [&str; 2] = ["sub-a", "sub-b"];
/// The topic that is created, grown and deleted again and again.
pub const SHORT_LIVED: &str = "sub-x";

/// The settings that all members of these groups share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupPlan {
    /// The initial partition count of each topic in `LASTING`. Members commit offsets only for these partitions.
    pub partitions: [i32; 2],
    /// `group.consumer.session.timeout.ms` of the brokers.
    pub session_ms: i32,
    /// Whether the transactional consume-transform-produce clients also use the consumer protocol.
    pub has_copiers: bool,
}

/// The role of a client in these groups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "does", rename_all = "kebab-case")]
pub enum GroupRole {
    /// Repeatedly joins and leaves the group. It uses the classic protocol for `classic_percent` percent of the joins.
    Subscribe { group: String, is_static: bool, classic_percent: u64 },
    /// Changes the topics, and the settings of the group.
    Administer { group: String },
}

impl Plan {
    /// Adds one or two groups and usually an administrator. Returns their shared settings.
    pub fn add_groups(&mut self, rng: &Stream, session_ms: i32) -> &mut GroupPlan {
        let group = |number: u64| format!("subscribers-{number}");
        let sizes = *rng.pick::<&[u64]>(&[&[2], &[3], &[3], &[4], &[5], &[2, 2]]);
        for (number, size) in (0..).zip(sizes) {
            // A group returns to the classic protocol only when all its members use that.
            let classic_percent = *rng.pick(&[0, 0, 20, 60]);
            for _ in 0..*size {
                let group = group(number);
                let is_static = rng.chance(0.25);
                let role = GroupRole::Subscribe { group, is_static, classic_percent };
                self.add_client(rng, Role::Grouped(role));
            }
        }
        if rng.chance(0.7) {
            self.add_client(rng, Role::Grouped(GroupRole::Administer { group: group(0) }));
        }
        let partitions = [rng.range(2..6) as i32, rng.range(1..3) as i32];
        self.groups.insert(GroupPlan { partitions, session_ms, ..GroupPlan::default() })
    }

    /// Returns the topics in `LASTING`, if a client uses them.
    pub fn group_topics(&self) -> Vec<TopicPlan> {
        let is_used = self.clients.iter().any(|client| matches!(client.role, Role::Grouped(_)));
        if !is_used {
            return vec![];
        }

        let Some(groups) = &self.groups else { return vec![] };
        let topic = |(name, partitions)| TopicPlan::new(name, partitions, self.default_sync);
        LASTING.into_iter().zip(groups.partitions).map(topic).collect()
    }
}
