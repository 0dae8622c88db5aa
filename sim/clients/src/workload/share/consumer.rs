//! A share consumer: a member of its group, with a session at each leader of its partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::group::Group;
use super::session::{Acquired, Session};
use super::settings;
use crate::check::TopicPartition;
use crate::workload::actor::Actor;
use crate::workload::share_plan::SharePlan;

/// The fraction of fetches that a separate ShareAcknowledge precedes. The other fetches carry the acknowledgements themselves.
const ACKNOWLEDGED_APART: f64 = 0.3;
/// The fraction of sessions that continue on a new connection. The broker may have ended them by then.
const CONTINUED: f64 = 0.5;

pub struct Consumer {
    pub plan: SharePlan,
    pub group: Group,
    /// The open sessions, by the indexes of their brokers.
    sessions: BTreeMap<usize, Session>,
    /// The brokers that have the group's settings.
    informed: BTreeSet<usize>,
}

impl Consumer {
    pub async fn new(actor: &mut Actor, plan: SharePlan) -> Self {
        let group = Group::find(actor, plan.group.clone()).await;
        Self { plan, group, sessions: BTreeMap::new(), informed: BTreeSet::new() }
    }

    /// Fetches once from the leader of one of these partitions, for all of them that it leads.
    pub async fn poll(&mut self, actor: &mut Actor, partitions: &[TopicPartition]) -> Acquired {
        if partitions.is_empty() {
            return vec![];
        }

        let chosen = actor.cluster.rng().pick(partitions);
        let (connection, _) = actor.cluster.leader(&chosen.topic, chosen.partition).await;
        let broker = connection.broker();
        if !self.informed.contains(&broker) && !settings::are_known(actor, &self.group, &connection).await {
            actor.cluster.forget(&chosen.topic);
            return vec![];
        }
        self.informed.insert(broker);

        let leader = |tp: &TopicPartition| actor.cluster.leader_of(&tp.topic, tp.partition);
        let wanted = partitions.iter().filter(|tp| leader(tp) == leader(chosen)).cloned().collect();
        let goes_on = |session: &Session| {
            Arc::ptr_eq(&session.connection, &connection) || actor.cluster.rng().chance(CONTINUED)
        };
        let open = self.sessions.remove(&broker).filter(goes_on);
        let mut session = open.unwrap_or_else(|| Session::new(actor, connection.clone()));
        session.connection = connection;

        let is_apart = actor.cluster.rng().chance(ACKNOWLEDGED_APART);
        let acquired = if is_apart && session.acknowledge(actor, &self.group).await.is_none() {
            None
        } else {
            session.fetch(actor, &self.group, &self.plan, wanted).await
        };
        match acquired {
            Some(_) => {
                self.sessions.insert(broker, session);
            }
            None => actor.cluster.forget(&chosen.topic),
        }
        acquired.unwrap_or_default()
    }

    /// Closes all sessions, which releases their records.
    pub async fn close_sessions(&mut self, actor: &mut Actor) {
        for session in std::mem::take(&mut self.sessions).into_values() {
            session.close(actor, &self.group).await;
        }
    }

    pub async fn leave(&mut self, actor: &mut Actor) {
        self.close_sessions(actor).await;
        self.group.leave(actor).await;
    }
}
