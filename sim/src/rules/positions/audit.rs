//! `audited`: the audit log has one line for each change that a response confirms, and logs no other change of that request as
//! done. This module performs no I/O.
//!
//! # Not covered
//!
//! - Logins, denials, requests with an unknown outcome, and the fields of an audit line.
//! - Changes of offsets, replicas, nodes, features, mirrors and the object store.

use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use norn_clients::client::ObservedResponse;
use norn_clients::workload::requests::DELETE;
use norn_core::metadata::{TOPIC_CONFIGS, mentions_secret};
use norn_node::observation::AuditedChange;

/// The log truncates long names, so only this number of bytes is compared.
const WORD_BYTES_MAX: usize = 100;
/// Marks a change of security whose outcome is unknown.
const UNCERTAIN: &str = "may have";
const BROKER_LOGGER: i8 = 8;
/// Clients send late duplicates of these requests, whose lines may come between those of another request.
const REPEATED: [i16; 2] = [ApiKey::DeleteTopics as i16, ApiKey::DeleteRecords as i16];

/// The changes that one node has logged as done.
#[derive(Default)]
pub struct AuditLog(Vec<Line>);

struct Line {
    at: Duration,
    client: SocketAddr,
    text: String,
}

/// The words that the line of each confirmed change contains.
type Confirmed = Vec<Vec<String>>;

impl AuditLog {
    pub fn push(&mut self, at: Duration, change: &AuditedChange) {
        if !change.text.contains(UNCERTAIN) {
            self.0.push(Line { at, client: change.client, text: change.text.clone() });
        }
    }

    /// Describes the audit lines of the response's connection since `sent`, if they differ from the changes that it confirms.
    pub fn refute(&self, response: &ObservedResponse<'_>, sent: Duration) -> Option<String> {
        let (verb, confirmed) = confirmed_by(response)?;
        let recent = self.0.iter().rev().take_while(|line| line.at >= sent);
        let own = recent.filter(|line| line.client == response.client && line.text.contains(verb));
        let lines: Vec<&str> = own.map(|line| line.text.as_str()).collect();
        let has_repeats = lines.len() > confirmed.len() && REPEATED.contains(&response.key);
        (!has_repeats && !agree(&confirmed, &lines, response.pipelined))
            .then(|| format!("the confirmed changes {confirmed:?}, but its audit log has {lines:?}"))
    }
}

/// A line names only its connection, so one line may belong to each of the `pipelined` requests before this one.
fn agree(confirmed: &[Vec<String>], lines: &[&str], pipelined: usize) -> bool {
    let is_logged = |words: &Vec<String>| {
        let starts = || words.iter().map(|word| &word[..word.floor_char_boundary(WORD_BYTES_MAX)]);
        lines.iter().any(|line| starts().all(|start| line.contains(start)))
    };
    let expected = confirmed.len()..=confirmed.len() + pipelined;
    expected.contains(&lines.len()) && confirmed.iter().all(is_logged)
}

/// The words that all lines of the API have, and the changes of this answer.
fn confirmed_by(response: &ObservedResponse<'_>) -> Option<(&'static str, Confirmed)> {
    Some(match ApiKey::try_from(response.key).ok()? {
        ApiKey::CreateTopics => ("create topic", read(response, created_topics)?),
        ApiKey::DeleteTopics => ("delete topic", deleted_topics(response.response.downcast_ref()?)),
        ApiKey::CreatePartitions => ("grow topic", read(response, grown_topics)?),
        ApiKey::AlterConfigs => ("replace the settings", read(response, replaced_settings)?),
        ApiKey::IncrementalAlterConfigs => ("alter the settings", read(response, altered_settings)?),
        ApiKey::DeleteRecords => ("delete the records", trimmed(response.response.downcast_ref()?)),
        ApiKey::ElectLeaders => ("leader of", elected(response.response.downcast_ref()?)),
        ApiKey::DeleteGroups => ("delete group", deleted_groups(response.response.downcast_ref()?)),
        ApiKey::CreateAcls => ("created the ACL", read(response, created_acls)?),
        ApiKey::DeleteAcls => ("deleted the ACL", deleted_acls(response.response.downcast_ref()?)),
        ApiKey::AlterClientQuotas => ("set the quotas", read(response, altered_quotas)?),
        ApiKey::AlterUserScramCredentials => ("credential of user", read(response, altered_users)?),
        _ => return None,
    })
}

fn read<R: Request, T: 'static>(
    response: &ObservedResponse<'_>,
    changes: fn(&R, &T) -> Confirmed,
) -> Option<Confirmed> {
    Some(changes(&response.request()?, response.response.downcast_ref()?))
}

fn setting(name: &str, value: Option<&StrBytes>) -> String {
    match value.map(StrBytes::as_str) {
        _ if mentions_secret(name) => "[hidden]".to_owned(),
        None => format!("delete {name}"),
        Some(value) if TOPIC_CONFIGS.get(name).is_ok() && !mentions_secret(value) => {
            format!("{name}={value}")
        }
        Some(_) => format!("{name}="),
    }
}

fn created_topics(request: &CreateTopicsRequest, response: &CreateTopicsResponse) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for (topic, result) in request.topics.iter().zip(&response.topics) {
        if result.error_code == 0 && !request.validate_only {
            let settings = topic.configs.iter().map(|config| setting(&config.name, config.value.as_ref()));
            confirmed.push(settings.chain([topic.name.to_string()]).collect());
        }
    }
    confirmed
}

fn deleted_topics(response: &DeleteTopicsResponse) -> Confirmed {
    let deleted = response.responses.iter().filter(|result| result.error_code == 0);
    deleted.map(|result| result.name.iter().map(|name| name.to_string()).collect()).collect()
}

fn grown_topics(request: &CreatePartitionsRequest, response: &CreatePartitionsResponse) -> Confirmed {
    let results = request.topics.iter().zip(&response.results);
    let grown = results.filter(|(_, result)| result.error_code == 0 && !request.validate_only);
    grown.map(|(topic, _)| vec![topic.name.to_string(), format!("{} partitions", topic.count)]).collect()
}

fn replaced_settings(request: &AlterConfigsRequest, response: &AlterConfigsResponse) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for (resource, result) in request.resources.iter().zip(&response.responses) {
        if result.error_code == 0 && !request.validate_only {
            let settings = resource.configs.iter().map(|config| setting(&config.name, config.value.as_ref()));
            confirmed.push(settings.chain([resource.resource_name.to_string()]).collect());
        }
    }
    confirmed
}

fn altered_settings(
    request: &IncrementalAlterConfigsRequest,
    response: &IncrementalAlterConfigsResponse,
) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for (resource, result) in request.resources.iter().zip(&response.responses) {
        if result.error_code == 0 && !request.validate_only && resource.resource_type != BROKER_LOGGER {
            let settings = resource.configs.iter().map(|config| match config.config_operation {
                DELETE => setting(&config.name, None),
                _ => setting(&config.name, config.value.as_ref()),
            });
            confirmed.push(settings.chain([resource.resource_name.to_string()]).collect());
        }
    }
    confirmed
}

fn trimmed(response: &DeleteRecordsResponse) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for topic in &response.topics {
        for result in topic.partitions.iter().filter(|result| result.error_code == 0) {
            confirmed.push(vec![format!("{}-{}", topic.name.as_str(), result.partition_index)]);
        }
    }
    confirmed
}

fn elected(response: &ElectLeadersResponse) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for topic in &response.replica_election_results {
        for result in topic.partition_result.iter().filter(|result| result.error_code == 0) {
            confirmed.push(vec![format!("{}-{}", topic.topic.as_str(), result.partition_id)]);
        }
    }
    confirmed
}

fn deleted_groups(response: &DeleteGroupsResponse) -> Confirmed {
    let deleted = response.results.iter().filter(|result| result.error_code == 0);
    deleted.map(|result| vec![result.group_id.to_string()]).collect()
}

fn acl_words(principal: &str, resource: &str) -> Vec<String> {
    vec![principal.escape_debug().to_string(), resource.escape_debug().to_string()]
}

fn created_acls(request: &CreateAclsRequest, response: &CreateAclsResponse) -> Confirmed {
    let results = request.creations.iter().zip(&response.results);
    let created = results.filter(|(_, result)| result.error_code == 0);
    created.map(|(acl, _)| acl_words(&acl.principal, &acl.resource_name)).collect()
}

fn deleted_acls(response: &DeleteAclsResponse) -> Confirmed {
    // Several filters may select one ACL.
    let mut deleted = vec![];
    for acl in response.filter_results.iter().flat_map(|result| &result.matching_acls) {
        if !deleted.contains(&acl) {
            deleted.push(acl);
        }
    }
    deleted.iter().map(|acl| acl_words(&acl.principal, &acl.resource_name)).collect()
}

fn altered_quotas(request: &AlterClientQuotasRequest, response: &AlterClientQuotasResponse) -> Confirmed {
    let mut confirmed = Confirmed::new();
    for (entry, result) in request.entries.iter().zip(&response.entries) {
        if result.error_code == 0 && !request.validate_only {
            let rates = entry.ops.iter().filter(|op| !op.remove);
            confirmed.push(rates.map(|op| format!("{}={:?}", op.key.as_str(), op.value)).collect());
        }
    }
    confirmed
}

fn altered_users(
    request: &AlterUserScramCredentialsRequest,
    response: &AlterUserScramCredentialsResponse,
) -> Confirmed {
    let deletions = request.deletions.iter().map(|deletion| ("deleted the", &deletion.name));
    let upsertions = request.upsertions.iter().map(|upsertion| ("set the", &upsertion.name));
    let mut confirmed = Confirmed::new();
    for (verb, user) in deletions.chain(upsertions) {
        if response.results.iter().any(|result| result.user == *user && result.error_code == 0) {
            confirmed.push(vec![verb.to_owned(), user.to_string()]);
        }
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use norn_clients::workload::requests;

    use super::*;

    #[test]
    fn a_creation_has_one_line_with_its_settings_and_a_validation_has_none() {
        let topic = requests::topic("orders", 1).with_configs(requests::configs(&[("retention.ms", "5")]));
        let request = requests::create(topic);
        let response = CreateTopicsResponse::default().with_topics(vec![Default::default()]);
        let line = "create topic orders, set retention.ms=5";

        let created = created_topics(&request, &response);
        assert!(agree(&created, &[line], 0));
        assert!(!agree(&created, &["create topic orders"], 0));
        assert!(!agree(&created, &[], 0));

        let validated = created_topics(&request.with_validate_only(true), &response);
        assert!(agree(&validated, &[], 0));
        assert!(!agree(&validated, &[line], 0));
    }

    #[test]
    fn a_pipelined_request_explains_one_more_line_and_no_missing_one() {
        let line = "delete group readers";
        assert!(agree(&[], &[line], 1));
        assert!(!agree(&[], &[line], 0));
        assert!(!agree(&[], &[line, line], 1));
        assert!(!agree(&[vec!["writers".to_owned()]], &[line], 1));
    }
}
