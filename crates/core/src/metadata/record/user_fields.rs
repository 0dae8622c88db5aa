//! The fields of the records about users.

use super::super::users::{CredentialId, ScramCredential, ScramMechanism};
use super::Record;
use super::fields::Invalid;

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(super) struct CredentialFields {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(int32, tag = "2")]
    mechanism: i32,
    #[prost(uint64, tag = "3")]
    serial: u64,
    #[prost(bytes = "vec", tag = "4")]
    salt: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    stored_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    server_key: Vec<u8>,
    #[prost(uint32, tag = "7")]
    iterations: u32,
}

impl From<&Record> for CredentialFields {
    fn from(record: &Record) -> Self {
        let Record::Credential { id, credential } = record else {
            unreachable!("{} has other fields", record.name())
        };
        let ScramCredential { salt, stored_key, server_key, iterations } = credential.clone();
        let user = id.user.clone();
        let mechanism = id.mechanism.code().into();
        let serial = id.serial;
        CredentialFields { user, mechanism, serial, salt, stored_key, server_key, iterations }
    }
}

impl TryFrom<CredentialFields> for Record {
    type Error = Invalid;

    fn try_from(fields: CredentialFields) -> Result<Record, Invalid> {
        let CredentialFields { user, mechanism, serial, salt, stored_key, server_key, iterations } = fields;
        Ok(Record::Credential {
            id: CredentialId { user, mechanism: known(mechanism)?, serial },
            credential: ScramCredential { salt, stored_key, server_key, iterations },
        })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RemoveCredentialFields {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(int32, tag = "2")]
    mechanism: i32,
}

impl From<&Record> for RemoveCredentialFields {
    fn from(record: &Record) -> Self {
        let Record::RemoveCredential { user, mechanism } = record else {
            unreachable!("{} has other fields", record.name())
        };
        RemoveCredentialFields { user: user.clone(), mechanism: mechanism.code().into() }
    }
}

impl TryFrom<RemoveCredentialFields> for Record {
    type Error = Invalid;

    fn try_from(fields: RemoveCredentialFields) -> Result<Record, Invalid> {
        Ok(Record::RemoveCredential { user: fields.user, mechanism: known(fields.mechanism)? })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CredentialCountFields {
    #[prost(uint64, tag = "1")]
    created: u64,
}

impl From<&Record> for CredentialCountFields {
    fn from(record: &Record) -> Self {
        let Record::CredentialCount { created } = record else {
            unreachable!("{} has other fields", record.name())
        };
        CredentialCountFields { created: *created }
    }
}

impl TryFrom<CredentialCountFields> for Record {
    type Error = Invalid;

    fn try_from(fields: CredentialCountFields) -> Result<Record, Invalid> {
        Ok(Record::CredentialCount { created: fields.created })
    }
}

fn known(mechanism: i32) -> Result<ScramMechanism, Invalid> {
    let known = i8::try_from(mechanism).ok().and_then(ScramMechanism::from_code);
    known.ok_or_else(|| Invalid(format!("SCRAM mechanism {mechanism} is unknown")))
}
