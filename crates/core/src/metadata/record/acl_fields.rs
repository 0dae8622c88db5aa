//! The fields of the records about ACLs. Enumerations have the codes of Kafka's protocol.

use super::fields::Invalid;
use super::Record;
use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AclFields {
    #[prost(bool, tag = "1")]
    is_removed: bool,
    #[prost(int32, tag = "2")]
    resource_type: i32,
    #[prost(int32, tag = "3")]
    pattern: i32,
    #[prost(string, tag = "4")]
    name: String,
    #[prost(string, tag = "5")]
    principal: String,
    #[prost(string, tag = "6")]
    host: String,
    #[prost(int32, tag = "7")]
    operation: i32,
    #[prost(int32, tag = "8")]
    permission: i32,
}

impl From<&Record> for AclFields {
    fn from(record: &Record) -> Self {
        let Record::Acl { acl, is_removed } = record else {
            unreachable!("{} has other fields", record.name())
        };
        AclFields {
            is_removed: *is_removed,
            resource_type: acl.resource_type.code().into(),
            pattern: acl.pattern.code().into(),
            name: acl.name.clone(),
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation.code().into(),
            permission: acl.permission.code().into(),
        }
    }
}

impl TryFrom<AclFields> for Record {
    type Error = Invalid;

    fn try_from(fields: AclFields) -> Result<Record, Invalid> {
        let acl = Acl {
            resource_type: known(fields.resource_type, ResourceType::from_code)?,
            pattern: known(fields.pattern, PatternType::from_code)?,
            name: fields.name,
            principal: fields.principal,
            host: fields.host,
            operation: known(fields.operation, Operation::from_code)?,
            permission: known(fields.permission, Permission::from_code)?,
        };
        Ok(Record::Acl { acl, is_removed: fields.is_removed })
    }
}

fn known<T>(code: i32, from_code: fn(i8) -> Option<T>) -> Result<T, Invalid> {
    i8::try_from(code).ok().and_then(from_code).ok_or_else(|| Invalid(format!("code {code} is unknown")))
}
