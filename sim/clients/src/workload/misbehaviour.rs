//! The settings for how a simulation's clients misbehave.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::plan::{Plan, Role, TrimPlan};
use crate::client::Habits;

/// The misbehaviour of all clients, in addition to their roles. All of it is off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientMisbehaviour {
    /// The percentage of requests that are preceded by a duplicate of an earlier request.
    pub repeat_percent: u64,
    /// The percentage of successful requests whose responses are dropped.
    pub loss_percent: u64,
    /// Whether classic members keep their generation when they lose their coordinator, as Java's do.
    pub keeps_generations: bool,
    /// Whether the members of consumer groups never leave or change their subscriptions. No rebalance then masks a topic change
    /// that the coordinator missed.
    pub has_steady_groups: bool,
    /// Whether an additional group has members that send their requests in any order, and vanish after any of them.
    pub has_fickle_members: bool,
    /// Whether only transactional clients repeat requests, and only the clients of consumer groups lose responses.
    pub is_by_role: bool,
    /// The time in the history at which duplicates and losses end.
    #[serde(skip)]
    pub until: Duration,
    /// The time of the first fault that lets brokers forget producers, transactions or groups.
    #[serde(skip)]
    pub forgetful_from: Option<Duration>,
}

impl ClientMisbehaviour {
    /// Returns the settings that apply to a client with this role.
    pub(super) fn for_role(mut self, role: &Role) -> Self {
        if self.is_by_role && !matches!(role, Role::Transactional(_)) {
            self.repeat_percent = 0;
        }
        if self.is_by_role && !matches!(role, Role::Grouped(_)) {
            self.loss_percent = 0;
        }
        self
    }

    /// Returns how a client with this role misbehaves, or `None` if it does not.
    pub(super) fn habits(&self, plan: &Plan, role: &Role) -> Option<Habits> {
        // Access clients never misbehave. An unanswered ACL change would weaken the checks, and a duplicate would count against a
        // quota.
        if matches!(role, Role::Access { .. }) || (self.repeat_percent == 0 && self.loss_percent == 0) {
            return None;
        }

        let kept_until = |is_durable: bool| {
            if is_durable { self.forgetful_from.unwrap_or(Duration::MAX) } else { Duration::ZERO }
        };
        // A partition forgets a producer when that producer's last batch is removed.
        let mut topics = role.topics().into_iter().filter_map(|index| plan.topics.get(index));
        let keeps_batches = topics.all(|topic| topic.sync && topic.trim == TrimPlan::Never);
        Some(Habits {
            repeat_percent: self.repeat_percent,
            loss_percent: self.loss_percent,
            until: self.until,
            sequences_kept_until: kept_until(keeps_batches),
            groups_kept_until: kept_until(plan.offsets_sync),
            transactions_kept_until: kept_until(plan.async_txn_topics().is_empty()),
            ids_expire: plan.transactions.as_ref().is_some_and(|all| all.ids_expire),
        })
    }
}
