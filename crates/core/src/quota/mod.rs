//! Client quotas (KIP-13, KIP-124, KIP-546, KIP-599, KIP-612). Pure.
//!
//! The metadata image holds the [`Quotas`]: the [`Rates`] of each [`Entity`]. For a client they resolve to a [`Limit`] of each
//! kind, which names one of the [`Buckets`] that a node keeps in memory. A client whose bucket is in debt has to wait.

mod buckets;
mod change;
mod entity;
mod limit;
mod rates;
mod table;
#[cfg(test)]
mod tests;

pub use buckets::{Balance, Buckets, Turn, Window, Windows};
pub use change::{QuotaChange, QuotaError};
pub use entity::{Entity, IP, Name};
pub use limit::{Limit, Payer};
pub use rates::{QuotaKind, Rate, Rates};
pub use table::Quotas;
