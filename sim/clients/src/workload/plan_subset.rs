//! Removes topics and clients from a plan, without changing what the others do.

use super::group_plan::GroupRole;
use super::plan::{Plan, Role};
use super::txn_plan::TxnRole;

impl Role {
    /// The indexes of the topics that this role uses.
    pub fn topics(&self) -> Vec<usize> {
        match self {
            Self::Idempotent { topics, .. }
            | Self::Plain { topics, .. }
            | Self::Consumer { topics, .. }
            | Self::Admin { topics } => topics.clone(),
            Self::Member { topic, .. } | Self::SlowReader { topic } => vec![*topic],
            Self::Committer { .. }
            | Self::Contender
            | Self::Transactional(_)
            | Self::Share(_)
            | Self::Grouped(_)
            | Self::Access { .. } => vec![],
        }
    }

    /// Whether a client with this role follows its [`idle_ms`](super::ClientPlan::idle_ms). An idle member would lose its membership.
    pub fn can_idle(&self) -> bool {
        !matches!(
            self,
            Self::Member { .. }
                | Self::Transactional(TxnRole::Copy(_))
                | Self::Grouped(GroupRole::Subscribe { .. })
        )
    }

    /// The same role with new topic indexes. `None` if no topic is left.
    fn moved(mut self, index: impl Fn(usize) -> Option<usize>) -> Option<Self> {
        match &mut self {
            Self::Idempotent { topics, .. }
            | Self::Plain { topics, .. }
            | Self::Consumer { topics, .. }
            | Self::Admin { topics } => {
                *topics = topics.iter().filter_map(|topic| index(*topic)).collect();
                if topics.is_empty() {
                    return None;
                }
            }
            Self::Member { topic, .. } | Self::SlowReader { topic } => *topic = index(*topic)?,
            Self::Committer { .. }
            | Self::Contender
            | Self::Transactional(_)
            | Self::Share(_)
            | Self::Grouped(_)
            | Self::Access { .. } => {}
        }
        Some(self)
    }
}

impl Plan {
    /// The plan with only these topics. Clients without remaining topics are removed too.
    pub fn with_topics(&self, kept: &[usize]) -> Self {
        let mut plan = self.clone();
        plan.topics = kept.iter().filter_map(|index| self.topics.get(*index)).cloned().collect();
        let index = |topic: usize| kept.iter().position(|kept| *kept == topic);
        let clients = plan.clients.into_iter().filter_map(|mut client| {
            client.role = client.role.moved(index)?;
            Some(client)
        });
        plan.clients = clients.collect();
        plan
    }

    /// The plan with only these clients, which keep their numbers.
    pub fn with_clients(&self, kept: &[usize]) -> Self {
        let clients = kept.iter().filter_map(|index| self.clients.get(*index)).cloned().collect();
        Self { clients, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::seeded::Stream;

    use super::*;
    use crate::workload::WorldShape;

    fn plans() -> impl Iterator<Item = Plan> {
        let shape = WorldShape::default();
        (0..50).map(move |seed| Plan::draw(&mut Stream::detached(seed, "plan"), &shape))
    }

    #[test]
    fn remaining_topics_keep_their_names_and_clients() {
        for plan in plans().filter(|plan| plan.topics.len() > 1) {
            let names = |plan: &Plan, role: &Role| -> Vec<String> {
                role.topics().into_iter().map(|topic| plan.topics[topic].name.clone()).collect()
            };
            let left = plan.with_topics(&[1]);
            assert_eq!(left.topics, plan.topics[1..2]);
            for client in &left.clients {
                let before = plan.clients.iter().find(|before| before.number == client.number).unwrap();
                let mut expected = names(&plan, &before.role);
                expected.retain(|name| *name == plan.topics[1].name);
                assert_eq!(names(&left, &client.role), expected);
            }
        }
    }

    #[test]
    fn remaining_clients_keep_their_numbers() {
        for plan in plans() {
            let left = plan.with_clients(&[0, 2]);
            assert_eq!(left.clients, [plan.clients[0].clone(), plan.clients[2].clone()]);
            assert_eq!(left.client_count(), 3);
        }
    }
}
