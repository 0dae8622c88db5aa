//! The kinds of quotas, and their values.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The resource that a quota limits. The numbers are those in the metadata log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum QuotaKind {
    /// Produce request bytes per second.
    Produce = 0,
    /// Fetch response bytes per second.
    Fetch = 1,
    /// Time for handling requests, in percent of one thread.
    Request = 2,
    /// Created and deleted partitions per second.
    Mutation = 3,
    /// New connections per second from one IP address.
    Connection = 4,
}

impl QuotaKind {
    /// All kinds, by number.
    pub const ALL: [QuotaKind; 5] = [
        QuotaKind::Produce,
        QuotaKind::Fetch,
        QuotaKind::Request,
        QuotaKind::Mutation,
        QuotaKind::Connection,
    ];

    /// Kafka's name of the quota.
    pub fn key(self) -> &'static str {
        match self {
            QuotaKind::Produce => "producer_byte_rate",
            QuotaKind::Fetch => "consumer_byte_rate",
            QuotaKind::Request => "request_percentage",
            QuotaKind::Mutation => "controller_mutation_rate",
            QuotaKind::Connection => "connection_creation_rate",
        }
    }

    pub fn of_key(key: &str) -> Option<QuotaKind> {
        QuotaKind::ALL.into_iter().find(|kind| kind.key() == key)
    }
}

/// The value of a quota: a finite number above 0. It is kept as its bits, which sort as the number does and survive JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct Rate(u64);

impl Rate {
    pub fn new(value: f64) -> Option<Rate> {
        (value.is_finite() && value > 0.0).then_some(Rate(value.to_bits()))
    }

    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl TryFrom<u64> for Rate {
    type Error = &'static str;

    fn try_from(bits: u64) -> Result<Rate, &'static str> {
        Rate::new(f64::from_bits(bits)).ok_or("a quota is not a finite number above 0")
    }
}

impl fmt::Debug for Rate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.get(), formatter)
    }
}

/// The quotas of one entity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rates([Option<Rate>; QuotaKind::ALL.len()]);

impl Rates {
    pub fn get(&self, kind: QuotaKind) -> Option<Rate> {
        self.0[kind as usize]
    }

    pub fn set(&mut self, kind: QuotaKind, rate: Option<Rate>) {
        self.0[kind as usize] = rate;
    }

    pub fn is_empty(&self) -> bool {
        *self == Rates::default()
    }

    /// The quotas that are set, by kind.
    pub fn iter(&self) -> impl Iterator<Item = (QuotaKind, Rate)> {
        QuotaKind::ALL.into_iter().filter_map(|kind| Some((kind, self.get(kind)?)))
    }
}
