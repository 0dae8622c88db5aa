//! The assignors of consumer groups (KIP-848), and the patterns by which members subscribe.
//!
//! An assignor is a pure function from subscriptions, partition counts and the former targets to new targets. It gives each
//! partition of a subscribed topic to exactly one subscriber. It knows nothing of epochs or of who owns a partition now.

mod input;
mod invariants;
mod pattern;
mod range;
pub mod re2;
#[cfg(test)]
mod tests;
mod uniform;

use std::collections::BTreeMap;

use norn_protocol::TopicId;

use input::Subscriptions;
pub use input::{Assignment, Member};
pub use pattern::{Pattern, PatternError};

/// How a group's partitions are divided among its members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Assignor {
    /// Members get equal numbers of partitions, and keep their current partitions where possible.
    Uniform,
    /// Each topic is divided into ranges, so that a member gets the same indexes of topics with equally many partitions.
    Range,
}

impl Assignor {
    /// The assignor with this name, which clients state in `group.remote.assignor`.
    pub fn named(name: &str) -> Option<Assignor> {
        [Assignor::Uniform, Assignor::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// The new target of each member, in the order of `members`. `partitions` has the partition count of each existing topic.
    pub fn assign(self, members: &[Member<'_>], partitions: &BTreeMap<TopicId, u32>) -> Vec<Assignment> {
        let subscriptions = Subscriptions::new(members, partitions);
        let targets = match self {
            Assignor::Uniform => uniform::assign(members, &subscriptions),
            Assignor::Range => range::assign(members, &subscriptions),
        };
        if cfg!(debug_assertions) {
            invariants::assert_assigned(self, members, partitions, &targets);
        }
        targets
    }
}
