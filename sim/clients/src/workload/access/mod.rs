//! The clients that test changing users, ACLs and quotas. All other clients log in as users whose permissions never change.

mod admin;
mod careless;
mod changes;
mod guest;
mod held;
mod questions;
mod realm;
mod successor;
mod throttled;

use std::net::SocketAddr;

pub(super) use changes::{creation as acl_creation, deletion as acl_deletion};
use norn_env::seeded::Stream;
pub use realm::{
    CONFIGURED_USERS, FIRST_USER, Flaw, Issuer, Realm, SECRET, THROTTLED_USER, TOOLS_USER, Token,
    WORKLOAD_USER,
};

use self::realm::{CLUSTER_NAME, GUEST_TOPICS};
use super::access_plan::AccessRole;
use super::names::SETUP;
use super::{Actor, Plan, Role, TopicPlan};
use crate::check::{Acl, History, Operation, Resource, Rule, WILDCARD};
use crate::client::sasl::{Framing, Mechanism};
use crate::client::{ClientOptions, Cluster, VersionChoice};

/// Runs until the faults end. Does nothing in a simulation without logins.
pub(super) async fn run(actor: &mut Actor, role: AccessRole) {
    let Some(realm) = Realm::current() else { return };
    match role {
        AccessRole::Admin => admin::run(actor, &realm).await,
        AccessRole::Guest => guest::run(actor, &realm).await,
        AccessRole::Careless => careless::run(actor, realm).await,
        AccessRole::Throttled => throttled::run(actor, &realm).await,
    }
}

/// The administrator who prepares a cluster for its clients. Each step is repeated until it has succeeded.
pub struct SetUp<'a> {
    realm: &'a Realm,
    cluster: Cluster,
}

impl<'a> SetUp<'a> {
    pub fn new(realm: &'a Realm, bootstrap: Vec<SocketAddr>) -> Self {
        let style = ClientOptions { versions: VersionChoice::Any, request_timeout_ms: 10_000 };
        let rng = Stream::traced(realm.seed, "access-setup");
        Self { realm, cluster: Cluster::new(SETUP, "setup", bootstrap, &style, realm.history.clone(), rng) }
    }

    /// Gives the user of the workload the credential and the ACLs that it needs.
    pub async fn admit_workload(&mut self) {
        if self.realm.scram_of(WORKLOAD_USER).is_some() {
            self.set(Rule::Password(WORKLOAD_USER.to_owned()), 0).await;
        }
        if self.realm.plan.is_super {
            return;
        }
        for resource in Resource::ALL {
            let name = if resource == Resource::Cluster { CLUSTER_NAME } else { WILDCARD }.to_owned();
            let principal = format!("User:{WORKLOAD_USER}");
            let host = WILDCARD.to_owned();
            let operation = Operation::All;
            let acl = Acl { resource, name, is_prefix: false, principal, host, operation, allows: true };
            self.set(Rule::Acl(acl), 1).await;
        }
    }

    /// Switches all brokers from audit mode to enforcing ACLs.
    pub async fn enforce(&mut self) {
        self.set(Rule::Audit, 0).await;
    }

    /// Creates the topics of the guests and of the throttled client, if the plan has those.
    pub async fn create_topics(&mut self, plan: &Plan) {
        let has = |acts_as| plan.clients.iter().any(|client| client.role == Role::Access { acts_as });
        let mut names: Vec<&str> = Vec::new();
        if has(AccessRole::Guest) {
            names.extend(GUEST_TOPICS);
        }
        if has(AccessRole::Throttled) {
            names.push(throttled::TOPIC);
        }

        let topics = names.into_iter().map(|name| TopicPlan::new(name, 1, plan.default_sync)).collect();
        let plan = Plan { topics, idle_partitions: 0, transactions: None, groups: None, ..plan.clone() };
        // ACLs may hide these topics from the workload, so their creation is kept out of the history.
        let login = self.realm.login(TOOLS_USER, Mechanism::Plain, Framing::Requests(2));
        super::setup::create_topics(&mut self.cluster.logged_in_as(login, History::new()), &plan).await;
    }

    async fn set(&mut self, rule: Rule, value: u64) {
        loop {
            let connection = self.cluster.any().await;
            if changes::make(self.realm, &mut self.cluster, &connection, rule.clone(), Some(value)).await {
                return;
            }
            self.cluster.hang_up();
            self.cluster.pause().await;
        }
    }
}
