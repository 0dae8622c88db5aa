//! Decides which ACLs follow the source. Those of promoted topics do not, since the source locks out the clients that have moved.

use std::collections::BTreeSet;

use crate::acl::{Acl, Operation, Permission, ResourceType};
use crate::metadata::{Image, Topic};

fn covers(acl: &Acl, topics: &[&Topic]) -> bool {
    acl.resource_type == ResourceType::Topic && topics.iter().any(|topic| acl.covers(&topic.name))
}

/// The mirror's promoted topics, and its others.
fn by_stage<'a>(image: &'a Image, mirror: &str) -> (Vec<&'a Topic>, Vec<&'a Topic>) {
    let topics = image.topics_of_mirror(mirror).into_iter().map(|(topic, _)| topic);
    topics.partition(|topic| topic.mirrored().is_none())
}

/// The ACLs to add, and those to remove.
pub fn changes(image: &Image, mirror: &str, source: &BTreeSet<Acl>) -> (Vec<Acl>, Vec<Acl>) {
    let (promoted, mirrored) = by_stage(image, mirror);
    // A move also ends when its last mirrored topic is deleted instead of promoted.
    if mirrored.is_empty() && !promoted.is_empty() {
        return (vec![], vec![]);
    }
    let follows = |acl: &&Acl| !covers(acl, &promoted) || covers(acl, &mirrored);
    let added = source.iter().filter(|acl| !image.acls().contains(acl)).filter(follows);
    let removed = image.acls_of_mirror(mirror).filter(|acl| !source.contains(acl)).filter(follows);
    (added.cloned().collect(), removed.cloned().collect())
}

/// A warning for each copied denial that stops producers of a promoted topic.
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
