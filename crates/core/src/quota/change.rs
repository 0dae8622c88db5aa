//! Validates the entries of AlterClientQuotas, by the rules and in the words of Kafka's `ClientQuotaControlManager`.

use norn_protocol::ErrorCode;
use serde::{Deserialize, Serialize};

use super::entity::{CLIENT_ID, Entity, IP, Name, USER, address_name};
use super::rates::{QuotaKind, Rate, Rates};

/// The longest name in an entity, in bytes: enough for the subject of a certificate.
const NAME_BYTES_MAX: usize = 1024;

/// The characters of a client's text that an error repeats.
const QUOTED_MAX: usize = 100;

/// A valid change of one entity's quotas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaChange {
    pub entity: Entity,
    /// `None` removes a quota.
    pub edits: Vec<(QuotaKind, Option<Rate>)>,
}

/// The reason why an entry is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QuotaError {
    #[error("Invalid empty client quota entity")]
    EmptyEntity,
    #[error("Unhandled client quota entity type: {0}")]
    UnknownType(String),
    #[error("Entity type {0} cannot appear more than once in an entity")]
    RepeatedType(String),
    #[error("Empty {0} not supported")]
    EmptyName(String),
    #[error("The name of a {0} is longer than {NAME_BYTES_MAX} bytes")]
    LongName(String),
    #[error("Invalid quota entity combination, IP entity should not be combined with User or ClientId")]
    IpBesideOthers,
    #[error("{0} is not a valid IP address or a resolvable host.")]
    NotAnAddress(String),
    #[error("Ignoring duplicate entity {0}")]
    DuplicateEntity(Entity),
    #[error("Duplicate quota key {0}")]
    DuplicateKey(&'static str),
    #[error("Invalid configuration key {0}")]
    UnknownKey(String),
    #[error("Quota {0} must be greater than 0")]
    NotPositive(&'static str),
    #[error("Proposed value for {0} is too large.")]
    TooLarge(&'static str),
    #[error("{0} cannot be a fractional value.")]
    Fractional(&'static str),
}

impl QuotaError {
    /// Returns Kafka's error code.
    pub fn code(&self) -> ErrorCode {
        ErrorCode::InvalidRequest
    }
}

impl QuotaChange {
    /// Validates one entry of the request. `entity` has types with their names, `None` for the default. `ops` has keys with their
    /// values, `None` to remove one. As in Kafka, removing a key that cannot be set is no error.
    pub fn parse<'a>(
        entity: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
        ops: impl IntoIterator<Item = (&'a str, Option<f64>)>,
    ) -> Result<QuotaChange, QuotaError> {
        let entity = parse_entity(entity)?;
        let is_address = matches!(entity, Entity::Ip(_));
        let mut edits: Vec<(QuotaKind, Option<Rate>)> = vec![];
        for (key, value) in ops {
            let fits_entity = |kind: &QuotaKind| match kind {
                QuotaKind::Connection => is_address,
                _ => !is_address,
            };
            let kind = QuotaKind::of_key(key).filter(fits_entity);
            match (kind, value) {
                (None, None) => {}
                (None, Some(_)) => return Err(QuotaError::UnknownKey(quoted(key))),
                (Some(kind), _) if edits.iter().any(|(other, _)| *other == kind) => {
                    return Err(QuotaError::DuplicateKey(kind.key()));
                }
                (Some(kind), value) => edits.push((kind, value.map(|value| rate(kind, value)).transpose()?)),
            }
        }
        Ok(QuotaChange { entity, edits })
    }

    /// The entity's quotas afterwards.
    pub fn applied_to(&self, mut rates: Rates) -> Rates {
        for (kind, rate) in &self.edits {
            rates.set(*kind, *rate);
        }
        rates
    }
}

fn parse_entity<'a>(
    parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<Entity, QuotaError> {
    let mut user = None;
    let mut client = None;
    let mut ip = None;
    for (kind, name) in parts {
        let place = match kind {
            USER => &mut user,
            CLIENT_ID => &mut client,
            IP => &mut ip,
            other => return Err(QuotaError::UnknownType(quoted(other))),
        };
        let name = match name {
            Some("") => return Err(QuotaError::EmptyName(kind.to_owned())),
            Some(name) if name.len() > NAME_BYTES_MAX => return Err(QuotaError::LongName(kind.to_owned())),
            Some(name) if kind == IP => {
                Name::Exact(address_name(name.parse().map_err(|_| QuotaError::NotAnAddress(quoted(name)))?))
            }
            name => Name::of(name),
        };
        if place.replace(name).is_some() {
            return Err(QuotaError::RepeatedType(kind.to_owned()));
        }
    }
    let error = if ip.is_some() { QuotaError::IpBesideOthers } else { QuotaError::EmptyEntity };
    Entity::from_names(user, client, ip).ok_or(error)
}

fn rate(kind: QuotaKind, value: f64) -> Result<Rate, QuotaError> {
    let (max, is_whole) = match kind {
        QuotaKind::Produce | QuotaKind::Fetch => (i64::MAX as f64, true),
        QuotaKind::Connection => (f64::from(i32::MAX), true),
        QuotaKind::Request | QuotaKind::Mutation => (f64::MAX, false),
    };
    if value > max {
        return Err(QuotaError::TooLarge(kind.key()));
    }
    let rate = Rate::new(value).ok_or(QuotaError::NotPositive(kind.key()))?;
    if is_whole && value.fract() != 0.0 { Err(QuotaError::Fractional(kind.key())) } else { Ok(rate) }
}

fn quoted(text: &str) -> String {
    text.chars().take(QUOTED_MAX).collect()
}
