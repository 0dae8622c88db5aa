//! Warns, before a migration, about things that the source has but the mirror does not copy: service topics, quotas and
//! passwords.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use norn_core::{health::Partitions, metadata::Image, mirror::definition::Selection};
use norn_env::clock::{self, Duration};

use super::{
    findings::Findings,
    reader::{Reader, View},
};

/// The mirror needs neither quotas nor users, so a source that does not answer must not fail the probe.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds the warnings. The mirror's user may lack permission to list quotas and users, in which case the source shows none.
pub(super) async fn note(
    reader: &mut Reader,
    view: &View,
    selection: &Selection,
    image: &Image,
    findings: &mut Findings,
) {
    let mut warn = |text: &str, names: Partitions| {
        if names.count > 0 {
            findings.warning(format!("{text}: {names}"));
        }
    };
    warn("these topics are left out unless --topics names them", service_topics(view, selection, image));

    let deadline = clock::now() + LISTING_TIMEOUT;
    let request = DescribeClientQuotasRequest::default();
    let Ok(quotas) = clock::timeout_at(deadline, reader.call(None, &request)).await else { return };
    let missing = missing_quotas(&quotas.unwrap_or_default(), image);
    warn("quotas are not copied, so run `norn quota set` for", missing);

    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let Ok(users) = clock::timeout_at(deadline, reader.call(None, &request)).await else { return };
    let missing = missing_users(&users.unwrap_or_default(), image);
    warn("passwords are not copied, so run `norn user set` for", missing);
}

fn service_topics(view: &View, selection: &Selection, image: &Image) -> Partitions {
    let mut names = Partitions::default();
    for name in view.topics.keys() {
        let is_copy = image.topic_by_name(name).is_some_and(|topic| topic.origin().is_some());
        if selection.excludes_by_default(name) && !is_copy {
            names.add(name);
        }
    }
    names
}

/// The entities that have a quota only at the source.
fn missing_quotas(source: &DescribeClientQuotasResponse, image: &Image) -> Partitions {
    let mut here = BTreeSet::new();
    for (entity, _) in image.quotas().iter() {
        let parts: BTreeSet<String> = entity.parts().map(|(kind, name)| part_text(kind, name)).collect();
        here.insert(parts);
    }

    let mut names = Partitions::default();
    for entry in source.entries.iter().flatten() {
        let parts: BTreeSet<String> = entry
            .entity
            .iter()
            .map(|part| part_text(part.entity_type.as_str(), part.entity_name.as_deref()))
            .collect();
        if !here.contains(&parts) {
            names.add(parts.into_iter().collect::<Vec<_>>().join(" "));
        }
    }
    names
}

fn part_text(kind: &str, name: Option<&str>) -> String {
    format!("{kind}={}", name.unwrap_or("<default>"))
}

/// The users that have a password only at the source.
fn missing_users(source: &DescribeUserScramCredentialsResponse, image: &Image) -> Partitions {
    let here: BTreeSet<&str> = image.users().iter().map(|(user, ..)| user).collect();
    let mut names = Partitions::default();
    for result in &source.results {
        if result.error_code == 0 && !here.contains(result.user.as_str()) {
            names.add(result.user.as_str());
        }
    }
    names
}
