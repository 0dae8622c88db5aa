//! The fields of the records about ACLs. Enumerations have the codes of Kafka's protocol.

use norn_protocol::types::BrokerEpoch;

use super::Record;
use super::fields::Invalid;
use crate::acl::{
    Acl, Authorization, Mode, Operation, PatternType, Permission, Policy, Principal, RegisteredAuthorization,
    ResourceType,
};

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

/// The authorizer settings in a broker's registration, from feature level 9 on.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AuthorizationFields {
    /// Absent if the broker has no authorizer.
    #[prost(bool, optional, tag = "1")]
    is_enforcing: Option<bool>,
    #[prost(string, repeated, tag = "2")]
    super_users: Vec<String>,
    #[prost(bool, tag = "3")]
    allow_if_no_acl: bool,
    #[prost(int64, tag = "4")]
    since: i64,
    #[prost(bool, tag = "5")]
    is_secured: bool,
}

impl From<&RegisteredAuthorization> for AuthorizationFields {
    fn from(registered: &RegisteredAuthorization) -> Self {
        let Authorization { mode, policy, is_secured } = &registered.settings;
        AuthorizationFields {
            is_enforcing: mode.map(|mode| mode == Mode::Enforce),
            super_users: policy.super_users.iter().map(Principal::to_string).collect(),
            allow_if_no_acl: policy.allow_if_no_acl,
            since: registered.since.0,
            is_secured: *is_secured,
        }
    }
}

impl AuthorizationFields {
    pub(super) fn decode_settings(self) -> Result<RegisteredAuthorization, Invalid> {
        if !self.super_users.is_sorted_by(|one, next| one < next) {
            return Err(Invalid("its super users are not in order".to_owned()));
        }
        let users: Result<_, &str> = self.super_users.into_iter().map(Principal::try_from).collect();
        let super_users = users.map_err(|reason| Invalid(reason.to_owned()))?;
        let policy = Policy { super_users, allow_if_no_acl: self.allow_if_no_acl };
        let mode = self.is_enforcing.map(|enforces| if enforces { Mode::Enforce } else { Mode::Audit });
        Ok(RegisteredAuthorization {
            settings: Authorization { mode, policy, is_secured: self.is_secured },
            since: BrokerEpoch(self.since),
        })
    }
}

fn known<T>(code: i32, from_code: fn(i8) -> Option<T>) -> Result<T, Invalid> {
    i8::try_from(code).ok().and_then(from_code).ok_or_else(|| Invalid(format!("code {code} is unknown")))
}
