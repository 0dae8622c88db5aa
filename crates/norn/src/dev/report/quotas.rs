//! Exempts the report from the application's quotas while it reads the logs.
//!
//! The quota of a named user with a named client id overrides all others, so the report changes only that one.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_client_quotas_request::OpData;
use norn_core::quota::QuotaKind;

use super::reader::TIMEOUT;
use crate::client::{Client, ClientError, retrying, str_bytes};
use crate::output::warn;
use crate::preview::Preview;
use crate::quota::{self, Entity};

const OF_READERS: [QuotaKind; 2] = [QuotaKind::Fetch, QuotaKind::Request];
const OF_WRITERS: [QuotaKind; 2] = [QuotaKind::Produce, QuotaKind::Request];
/// A rate that no client reaches.
const UNLIMITED: f64 = 1e12;

type Rates = BTreeMap<String, f64>;

/// The quotas that the application has left.
pub struct Quotas {
    rates: BTreeMap<Entity, Rates>,
    /// Whether the report has raised its own quota.
    pub is_lifted: bool,
}

impl Quotas {
    /// Raises the report's quota if another one could slow it. An ACL may deny that, and the reader then notices the
    /// throttling.
    pub async fn lift(client: &mut Client) -> Quotas {
        let everyone = Entity::new();
        let rates = retrying(TIMEOUT, async || quota::read(client, &everyone).await).await;
        let mut quotas = Quotas { rates: rates.unwrap_or_default(), is_lifted: false };
        if quotas.has_any(&OF_READERS) {
            let unlimited = Rates::from(OF_READERS.map(|kind| (kind.key().to_owned(), UNLIMITED)));
            quotas.is_lifted = set_own(client, &unlimited).await.is_ok();
        }
        quotas
    }

    /// Restores the report's former quota, since `--data` would keep the raised one.
    pub async fn restore(mut self, client: &mut Client) {
        if !self.is_lifted {
            return;
        }
        let former = self.rates.remove(&own_entity()).unwrap_or_default();
        if let Err(error) = set_own(client, &former).await {
            warn(&format!("client id norn-cli keeps the high quota that the report has set: {error}"));
        }
    }

    pub fn may_delay_writes(&self) -> bool {
        self.has_any(&OF_WRITERS)
    }

    fn has_any(&self, kinds: &[QuotaKind]) -> bool {
        self.rates.values().any(|rates| kinds.iter().any(|kind| rates.contains_key(kind.key())))
    }
}

fn own_entity() -> Entity {
    Entity::from([
        ("user".to_owned(), Some("ANONYMOUS".to_owned())),
        ("client-id".to_owned(), Some("norn-cli".to_owned())),
    ])
}

/// Sets the report's quotas for reading, and removes each that is not in `rates`.
async fn set_own(client: &mut Client, rates: &Rates) -> Result<(), ClientError> {
    let ops = OF_READERS.map(|kind| {
        let op = OpData::default().with_key(str_bytes(kind.key()));
        match rates.get(kind.key()) {
            Some(rate) => op.with_value(*rate),
            None => op.with_remove(true),
        }
    });
    let entity = own_entity();
    retrying(TIMEOUT, async || quota::alter(client, &entity, ops.to_vec(), Preview::OFF).await).await
}
