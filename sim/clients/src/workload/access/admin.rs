//! The administrator of the guest users. It changes their ACLs and passwords and the authorizer's mode, each time through a
//! random broker.

use norn_env::seeded::Stream;

use super::realm::{CLUSTER_NAME, CONFIGURED_GUEST, GUEST_NAMES, Realm, STORED_GUESTS};
use super::{changes, held, successor};
use crate::check::{Acl, EVERYONE, Operation, Resource, Rule, WILDCARD};
use crate::workload::access_plan::AccessRole;
use crate::workload::{Actor, Role};

/// The number of ACLs that are repeatedly created and deleted, and how many of them exist initially.
const ACLS: usize = 24;
const FIRST_ACLS: usize = 8;
/// The prefixes of ACLs. Some cover each other, and some sort between a name and its prefix.
const PREFIXES: [&str; 7] = ["acl", "acl-", "acl-", "acl-a", "acl-aa", "acl-ab", "acl-aba"];

/// Runs until the faults end.
pub async fn run(actor: &mut Actor, realm: &Realm) {
    let guests =
        actor.plan.clients.iter().filter(|client| client.role == Role::Access { acts_as: AccessRole::Guest });
    let hosts: Vec<_> =
        guests.chain([&actor.me]).map(|client| (realm.host_of)(client.number).to_string()).collect();
    // Each process of the client draws the same ACLs, and so removes the ACLs of its predecessor.
    let rng = Stream::detached(actor.plan.seed, "acls");
    let acls: Vec<_> = (0..ACLS).map(|_| Rule::Acl(draw_acl(&rng, &hosts))).collect();
    let mut due: Vec<_> = acls[..FIRST_ACLS].iter().map(|acl| (acl.clone(), Some(1))).collect();
    due.extend(STORED_GUESTS.map(|(user, _)| (Rule::Password(user.to_owned()), Some(0))));
    while actor.goes_on().await {
        let Ok(connection) = actor.cluster.random().await else {
            actor.cluster.pause().await;
            continue;
        };
        actor.cluster.worked();
        if due.is_empty() && actor.cluster.rng().chance(0.06) {
            successor::replace_credential(realm, &mut actor.cluster, &connection).await;
            continue;
        }
        if due.is_empty() && actor.cluster.rng().chance(0.05) {
            held::revoke_during_poll(realm, &mut actor.cluster).await;
            continue;
        }

        let (rule, value) = due.pop().unwrap_or_else(|| draw_change(actor.cluster.rng(), &acls));
        let is_audit = (&rule, value) == (&Rule::Audit, Some(1));
        if !changes::make(realm, &mut actor.cluster, &connection, rule.clone(), value).await {
            due.push((rule, value));
        } else if is_audit {
            due.push((Rule::Audit, actor.cluster.rng().chance(0.5).then_some(0)));
        } else if value.is_some() && rule == lockout() {
            due.push((rule, None));
        } else if !due.is_empty() {
            continue;
        }
        actor.think().await;
    }
}

fn draw_change(rng: &Stream, acls: &[Rule]) -> (Rule, Option<u64>) {
    match rng.below(25) {
        0 => (Rule::Audit, Some(1)),
        1..5 => {
            (Rule::Password(rng.pick(&STORED_GUESTS).0.to_owned()), rng.chance(0.7).then(|| rng.below(2)))
        }
        5..8 => (lockout(), Some(1)),
        _ => (rng.pick(acls).clone(), rng.chance(0.45).then_some(1)),
    }
}

/// Returns an ACL that denies the guests' topics to everyone. A random change rarely revokes a permission that is in use, whereas
/// this one revokes them all.
fn lockout() -> Rule {
    Rule::Acl(Acl {
        resource: Resource::Topic,
        name: PREFIXES[0].to_owned(),
        is_prefix: true,
        principal: EVERYONE.to_owned(),
        host: WILDCARD.to_owned(),
        operation: Operation::All,
        allows: false,
    })
}

/// Draws an ACL that denies nothing to the user of the workload.
fn draw_acl(rng: &Stream, hosts: &[String]) -> Acl {
    let resource = if rng.chance(0.6) { Resource::Topic } else { *rng.pick(&Resource::ALL) };
    let (name, is_prefix) = match rng.below(12) {
        _ if resource == Resource::Cluster => (CLUSTER_NAME, false),
        0 => (WILDCARD, false),
        1..5 => (*rng.pick(&GUEST_NAMES), false),
        _ => (*rng.pick(&PREFIXES), true),
    };
    let allows = rng.chance(0.75);
    let principal = if (allows || name.starts_with(PREFIXES[0])) && rng.chance(0.45) {
        EVERYONE.to_owned()
    } else {
        format!("User:{}", rng.pick(&[STORED_GUESTS[0].0, STORED_GUESTS[1].0, CONFIGURED_GUEST]))
    };
    let host = if rng.chance(0.75) { WILDCARD.to_owned() } else { rng.pick(hosts).clone() };
    let frequent: &[Operation] = &[Operation::All, Operation::Read];
    let operation = *rng.pick(if rng.chance(0.45) { frequent } else { &Operation::ALL[..] });
    Acl { resource, name: name.to_owned(), is_prefix, principal, host, operation, allows }
}
