//! Decides which ACLs are copied from the source. ACLs of promoted topics are not, since the source uses them to lock out clients
//! that have migrated.
//!
//! All other ACLs follow until the migration is finished: one topic is promoted, and all others are promoted,
//! halted or deleted. Later topics of the source do not reopen the migration. Only `--replace` does, once it
//! has added a topic.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::defaults::{ALLOW_EVERYONE, AUTHORIZER, Defaults};
use super::incompatibility::{Incompatibility, IncompatibilityKind};
use crate::acl::{Acl, MODE_SETTING, Operation, Permission, ResourceType, WILDCARD};
use crate::metadata::Image;

fn covers(acl: &Acl, topics: &[&str]) -> bool {
    acl.resource_type == ResourceType::Topic && topics.iter().any(|topic| acl.covers(topic))
}

/// The names of the mirror's promoted topics, also of those that were deleted since, and the names of its others.
fn by_stage<'a>(image: &'a Image, mirror: &str) -> (Vec<&'a str>, Vec<&'a str>) {
    let topics = image.topics_of_mirror(mirror).into_iter().map(|(topic, _)| topic);
    let mirrored = topics.filter(|topic| topic.mirrored().is_some()).map(|topic| &*topic.name);
    (image.promoted_by_mirror(mirror), mirrored.collect())
}

/// The ACLs to add, and those to remove.
pub fn changes(image: &Image, mirror: &str, source: &BTreeSet<Acl>) -> (Vec<Acl>, Vec<Acl>) {
    let (promoted, mirrored) = by_stage(image, mirror);
    // After a change of the patterns, the next migration starts only when its first topic is mirrored.
    if mirrored.is_empty() && !promoted.is_empty() {
        return (vec![], vec![]);
    }
    let follows = |acl: &&Acl| !covers(acl, &promoted) || covers(acl, &mirrored);
    let added = source.iter().filter(|acl| !image.acls().contains(acl)).filter(follows);
    let removed = image.acls_of_mirror(mirror).filter(|acl| !source.contains(acl)).filter(follows);
    (added.cloned().collect(), removed.cloned().collect())
}

/// Returns the incompatibilities by which the source's ACLs give less protection here. `unknown` counts the ACLs that Norn cannot
/// store.
pub fn incompatibilities(
    image: &Image,
    defaults: &Defaults,
    source: &BTreeSet<Acl>,
    unknown: usize,
) -> Vec<Incompatibility> {
    let mut all = vec![];
    let mut add = |subject: &str, text: String| {
        all.push(Incompatibility::new(IncompatibilityKind::Acls, subject, vec![], &text))
    };
    if let Some(node) = defaults.unguarded_broker(image) {
        let text = format!(
            "no authorizer enforces the copied ACLs on broker {node}, so each client can read the copies. Set {AUTHORIZER} on each \
             broker, and do not set {MODE_SETTING}=audit"
        );
        add("authorizer", text);
    } else if let Some(node) = defaults.permissive_broker() {
        let text = format!(
            "broker {node} has {ALLOW_EVERYONE}=true, so its authorizer lets each client use the topics and groups without an ACL. \
             Set it to false, unless the source has it too"
        );
        add(ALLOW_EVERYONE, text);
    }
    if unknown > 0 {
        let text = format!(
            "{unknown} of the source's ACLs are not copied, since Norn does not support their resource \
             type or operation. Check that no client relies on them"
        );
        add("unknown", text);
    }

    let mut unmatched = source.iter().filter(|acl| matches_nobody(acl));
    if let Some(first) = unmatched.next() {
        let text = format!(
            "{} of the source's ACLs apply to no client here, since Norn has no roles, groups or ranges of addresses. Replace them \
             with ACLs for users. The first is: {first}",
            1 + unmatched.count()
        );
        add("unmatched", text);
    }
    all
}

/// Returns an incompatibility for each mirrored topic that lacks a DENY ACL of its source, once the mirror no longer copies ACLs.
/// A DENY ACL that also covers a promoted topic is ignored, since it only locks out clients that have migrated.
pub fn missing_denials(image: &Image, mirror: &str, source: &BTreeSet<Acl>) -> Vec<Incompatibility> {
    let (promoted, mirrored) = by_stage(image, mirror);
    let mut missing: Vec<&Acl> = source.iter().filter(|acl| acl.permission == Permission::Deny).collect();
    missing.retain(|acl| !image.acls().contains(acl) && !covers(acl, &promoted));

    let mut all = vec![];
    for topic in mirrored {
        let Some(denial) = missing.iter().find(|acl| covers(acl, &[topic])) else { continue };
        let text = format!(
            "topic {topic} lacks a DENY ACL here, since ACLs are no longer copied after the promotion of \
             all earlier topics. Add it with `norn acl add`: {denial}"
        );
        all.push(Incompatibility::new(
            IncompatibilityKind::Acls,
            &format!("{topic}:denial"),
            vec![topic.to_owned()],
            &text,
        ));
    }
    all
}

fn matches_nobody(acl: &Acl) -> bool {
    !acl.principal.starts_with("User:") || (acl.host != WILDCARD && acl.host.parse::<IpAddr>().is_err())
}

/// A warning for each copied DENY ACL that stops producers of a promoted topic.
pub(super) fn denials(image: &Image, mirror: &str) -> Vec<String> {
    let (promoted, _) = by_stage(image, mirror);
    let denials = image.acls_of_mirror(mirror).filter(|acl| {
        acl.permission == Permission::Deny
            && matches!(acl.operation, Operation::Write | Operation::All)
            && covers(acl, &promoted)
    });
    denials
        .map(|acl| {
            format!("a copied ACL stops producers of a promoted topic; `norn acl remove` removes it: {acl}")
        })
        .collect()
}
