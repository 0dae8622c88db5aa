//! Tracks the epochs that brokers have accepted from one client, and derives how a broker must treat a duplicate. It does no I/O.
//!
//! An earlier epoch must be rejected only on the connection that accepted a later one. Another broker may not know the later
//! epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use super::fence::{Fence, Holder, Keeper, Partitions, Rule};

/// Identifies a connection of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub broker: usize,
    pub opened: Duration,
}

/// How a broker must treat a duplicate request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// The broker has accepted a request with the epoch `accepted`, which fences the duplicate.
    Refuse { accepted: i32 },
    /// The broker may accept or reject the duplicate, but it must have no effect. The checkers would detect one.
    ChangeNothing,
}

/// The last request that a broker component (`Keeper`) accepted from the owner of an epoch (`Holder`).
struct Accepted {
    link: Link,
    epoch: i32,
    /// The epoch that was accepted before `epoch`, or 0.
    previous: i32,
    /// The member's assignment, or `None` until a response contains one. The first assignment is missed if the join has no member
    /// id, which version 0 permits.
    assigned: Option<Partitions>,
}

#[derive(Default)]
pub struct Epochs(BTreeMap<Holder, BTreeMap<Keeper, Accepted>>);

impl Epochs {
    /// Notes a successful request, and the assignment in its response.
    pub fn accept(&mut self, fence: &Fence, link: Link, assigned: Option<Partitions>) {
        let first = Accepted { link, epoch: fence.epoch, previous: 0, assigned: None };
        let keepers = self.0.entry(fence.holder.clone()).or_default();
        let last = keepers.entry(fence.keeper.clone()).or_insert(first);
        if fence.epoch != last.epoch {
            last.previous = last.epoch.min(fence.epoch);
        }
        last.epoch = fence.epoch;
        last.link = link;
        if assigned.is_some() {
            last.assigned = assigned;
        }
    }

    pub fn forget(&mut self, holder: &Holder) {
        self.0.remove(holder);
    }

    /// Returns how the broker must treat a duplicate on this connection. Returns `None` if Kafka would let the duplicate take
    /// effect.
    pub fn expectation(&self, fence: &Fence, link: Link) -> Option<Expectation> {
        let keepers = self.0.get(&fence.holder)?;
        let here = keepers.get(&fence.keeper).filter(|last| last.link == link);
        if let Some(last) = here.filter(|last| last.fences(fence)) {
            return Some(Expectation::Refuse { accepted: last.epoch });
        }

        let is_harmless = match fence.rule {
            Rule::Idempotent => true,
            Rule::ValidInEpoch => keepers.values().any(|last| last.fences(fence)),
            Rule::Heartbeat { .. } | Rule::Once => false,
        };
        is_harmless.then_some(Expectation::ChangeNothing)
    }
}

impl Accepted {
    fn may_be_assigned(&self, claims: &Partitions) -> bool {
        self.assigned.as_ref().is_none_or(|assigned| claims.is_subset(assigned))
    }

    fn fences(&self, fence: &Fence) -> bool {
        match &fence.rule {
            Rule::Once => fence.epoch <= self.epoch,
            Rule::Heartbeat { claims: Some(claims) } if self.may_be_assigned(claims) => {
                fence.epoch < self.previous
            }
            _ => fence.epoch < self.epoch,
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const REFUSE: Option<Expectation> = Some(Expectation::Refuse { accepted: 5 });
    const HARMLESS: Option<Expectation> = Some(Expectation::ChangeNothing);

    /// What a broker must do for the epochs 1, 3 and 5. Broker 0 has accepted these in turn, and has assigned partition 0.
    fn expectations(rule: Rule, broker: usize) -> [Option<Expectation>; 3] {
        let link = |broker| Link { broker, opened: Duration::ZERO };
        let fences = [1, 3, 5].map(|epoch| Fence {
            holder: Holder::Member("m".to_owned()),
            epoch,
            keeper: Keeper::GroupCoordinator,
            rule: rule.clone(),
        });
        let mut epochs = Epochs::default();
        for fence in &fences {
            epochs.accept(fence, link(0), Some([(Uuid::nil(), 0)].into()));
        }
        fences.map(|fence| epochs.expectation(&fence, link(broker)))
    }

    #[test]
    fn only_the_broker_that_has_accepted_a_later_epoch_must_refuse() {
        assert_eq!(expectations(Rule::Idempotent, 0), [REFUSE, REFUSE, HARMLESS]);
        assert_eq!(expectations(Rule::Idempotent, 1), [HARMLESS; 3]);
        assert_eq!(expectations(Rule::ValidInEpoch, 0), [REFUSE, REFUSE, None]);
        assert_eq!(expectations(Rule::ValidInEpoch, 1), [HARMLESS, HARMLESS, None]);
        assert_eq!(expectations(Rule::Once, 0), [REFUSE; 3]);
        assert_eq!(expectations(Rule::Once, 1), [None; 3]);
    }

    #[test]
    fn a_heartbeat_of_the_previous_epoch_is_valid_only_with_assigned_partitions() {
        let claiming = |index| Rule::Heartbeat { claims: Some([(Uuid::nil(), index)].into()) };
        assert_eq!(expectations(claiming(0), 0), [REFUSE, None, None]);
        assert_eq!(expectations(claiming(1), 0), [REFUSE, REFUSE, None]);
        assert_eq!(expectations(Rule::Heartbeat { claims: None }, 0), [REFUSE, REFUSE, None]);
    }

    #[test]
    fn an_unknown_assignment_may_contain_any_claim() {
        let link = Link { broker: 0, opened: Duration::ZERO };
        let fences = [1, 3, 5].map(|epoch| Fence {
            holder: Holder::Member("m".to_owned()),
            epoch,
            keeper: Keeper::GroupCoordinator,
            rule: Rule::Heartbeat { claims: Some([(Uuid::nil(), 0)].into()) },
        });
        let mut epochs = Epochs::default();
        for fence in &fences {
            epochs.accept(fence, link, None);
        }
        assert_eq!(fences.map(|fence| epochs.expectation(&fence, link)), [REFUSE, None, None]);
    }
}
