//! The fields of the record about client quotas.

use super::Record;
use super::fields::Invalid;
use crate::quota::{Entity, Name, QuotaKind, Rate, Rates};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ClientQuotaFields {
    #[prost(message, optional, tag = "1")]
    user: Option<NameFields>,
    #[prost(message, optional, tag = "2")]
    client_id: Option<NameFields>,
    #[prost(message, optional, tag = "3")]
    ip: Option<NameFields>,
    #[prost(message, repeated, tag = "4")]
    rates: Vec<RateFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct NameFields {
    /// Absent for the default.
    #[prost(string, optional, tag = "1")]
    name: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RateFields {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(double, tag = "2")]
    value: f64,
}

impl From<&Record> for ClientQuotaFields {
    fn from(record: &Record) -> Self {
        let Record::ClientQuota { entity, rates } = record else {
            unreachable!("{} has other fields", record.name())
        };
        let fields = |name: &Name| NameFields { name: name.exact().map(str::to_owned) };
        let [user, client_id, ip] = entity.names().map(|name| name.map(fields));
        let rates = rates.iter().map(|(kind, rate)| RateFields { kind: kind as u32, value: rate.get() });
        ClientQuotaFields { user, client_id, ip, rates: rates.collect() }
    }
}

impl TryFrom<ClientQuotaFields> for Record {
    type Error = Invalid;

    fn try_from(fields: ClientQuotaFields) -> Result<Record, Invalid> {
        let name = |fields: Option<NameFields>| fields.map(|fields| Name::of(fields.name.as_deref()));
        let entity = Entity::from_names(name(fields.user), name(fields.client_id), name(fields.ip));
        let entity = entity.ok_or_else(|| Invalid("its entity cannot have quotas".to_owned()))?;
        if !fields.rates.is_sorted_by(|one, next| one.kind < next.kind) {
            return Err(Invalid("its quotas are not in order".to_owned()));
        }
        let mut rates = Rates::default();
        for RateFields { kind, value } in fields.rates {
            let known = QuotaKind::ALL.get(kind as usize).zip(Rate::new(value));
            let (kind, rate) = known.ok_or_else(|| Invalid(format!("quota {kind} cannot be {value}")))?;
            rates.set(*kind, Some(rate));
        }
        Ok(Record::ClientQuota { entity, rates })
    }
}
