//! The permission that a request needs. A broker's denial does not name it, so the command's error message does.

use norn_core::acl::{Operation, ResourceType};

use super::error::{ClientError, printable};

/// An operation on a resource.
#[derive(Clone, Copy, Debug)]
pub struct Grant<'a> {
    operation: Operation,
    resource_type: ResourceType,
    name: &'a str,
}

impl<'a> Grant<'a> {
    pub fn topic(operation: Operation, name: &'a str) -> Grant<'a> {
        Grant { operation, resource_type: ResourceType::Topic, name }
    }

    pub fn group(operation: Operation, name: &'a str) -> Grant<'a> {
        Grant { operation, resource_type: ResourceType::Group, name }
    }

    pub fn transactional_id(operation: Operation, name: &'a str) -> Grant<'a> {
        Grant { operation, resource_type: ResourceType::TransactionalId, name }
    }

    pub fn cluster(operation: Operation) -> Grant<'a> {
        Grant { operation, resource_type: ResourceType::Cluster, name: "" }
    }

    /// Returns `other` if `code` is the authorization error for its resource type, and otherwise this permission.
    pub fn or(self, other: Grant<'a>, code: i16) -> Grant<'a> {
        if other.resource_type.denial().code() == code { other } else { self }
    }

    /// Like [`ClientError::check`], but names this permission if the code is its authorization error.
    pub fn check(
        self,
        what: impl FnOnce() -> String,
        code: i16,
        message: Option<&str>,
    ) -> Result<(), ClientError> {
        if code == self.resource_type.denial().code() {
            Err(self.denied(what()))
        } else {
            ClientError::check(what, code, message)
        }
    }

    /// Returns an error that explains how to grant this permission.
    pub fn denied(self, what: String) -> ClientError {
        let code = self.resource_type.denial();
        let flag = argument_of(self.resource_type.name());
        let (resource, argument) = match self.resource_type {
            ResourceType::Cluster => ("the cluster".to_owned(), String::new()),
            _ => (
                format!("{} {}", flag.replace('-', " "), printable(self.name)),
                format!(" {}", quoted(self.name)),
            ),
        };
        let needed = self.operation.name();
        let operation = argument_of(self.operation.name());
        let grant = format!(
            "this needs {needed} on {resource}, and no ACL that denies it. An administrator grants it with\n  \
             norn acl add --allow PRINCIPAL --operation {operation} --{flag}{argument}"
        );
        ClientError::Denied { what, code, grant }
    }
}

/// Converts one of Kafka's names to the spelling that `norn acl` uses.
fn argument_of(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

/// Quotes a name as a single shell word.
fn quoted(name: &str) -> String {
    if !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        name.to_owned()
    } else {
        format!("'{}'", printable(name).replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::ErrorCode;

    use super::*;

    #[test]
    fn a_denial_names_the_grant_of_its_kind_of_resource() {
        let text = |code: ErrorCode| {
            let grant = Grant::topic(Operation::DescribeConfigs, "t")
                .or(Grant::group(Operation::Read, "it's"), code.code());
            grant.check(|| "x".to_owned(), code.code(), None).unwrap_err().to_string()
        };
        assert!(
            text(ErrorCode::TopicAuthorizationFailed).ends_with("--operation describe-configs --topic t")
        );
        assert!(text(ErrorCode::GroupAuthorizationFailed).ends_with(r"--operation read --group 'it'\''s'"));
        assert!(!text(ErrorCode::UnknownTopicOrPartition).contains("acl"));
    }
}
