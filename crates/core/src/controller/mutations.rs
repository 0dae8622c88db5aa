//! Charges created and deleted partitions to `controller_mutation_rate` (KIP-599).
//!
//! Only the active controller has the token buckets, so the quota applies to the whole cluster. A new controller starts with full
//! buckets. The buckets measure time in controller ticks.

use std::time::Duration;

use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Request, Response};
use super::sessions::SESSION_TICK;
use crate::metadata::{ConfigMap, Image};
use crate::quota::{Buckets, Limit, QuotaKind, Windows};

/// The buckets of all clients.
#[derive(Debug)]
pub(super) struct Mutations {
    buckets: Buckets,
    now: Duration,
}

impl Mutations {
    pub fn new(settings: &ConfigMap) -> Mutations {
        Mutations { buckets: Buckets::new(Windows::of(settings)), now: Duration::ZERO }
    }

    pub fn tick(&mut self) {
        self.now += SESSION_TICK;
    }

    /// The meter for one request. It charges nothing unless the request names a client with a quota.
    pub fn meter(&mut self, image: &Image, request: &Request) -> Meter<'_> {
        let charged = match request {
            Request::Charged { payer, is_strict, .. } => {
                let limit = image.quotas().limit(QuotaKind::Mutation, payer);
                limit.map(|limit| Charged { limit, user: payer.user.clone(), is_strict: *is_strict })
            }
            _ => None,
        };
        Meter { mutations: self, charged, delay: Duration::ZERO }
    }
}

struct Charged {
    limit: Limit,
    user: String,
    is_strict: bool,
}

/// Charges the items of one request.
pub(super) struct Meter<'a> {
    mutations: &'a mut Mutations,
    charged: Option<Charged>,
    delay: Duration,
}

impl Meter<'_> {
    /// Decides one item, and charges the partitions that it adds or removes. As in Kafka, a strict request is rejected while the
    /// bucket is in debt, and is delayed only then. A request that is not strict is always executed, and delayed afterwards.
    pub fn charge<T, E: From<ControllerError>>(
        &mut self,
        draft: &mut Draft<'_>,
        decide: impl FnOnce(&mut Draft<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(Charged { limit, user, is_strict }) = &self.charged else { return decide(draft) };
        let buckets = &mut self.mutations.buckets;
        let now = self.mutations.now;
        let debt = buckets.balance(limit, user, now).delay();
        if *is_strict && !debt.is_zero() {
            // The client must not retry before the tick that refills the bucket.
            self.delay = debt + SESSION_TICK;
            return Err(ControllerError::MutationQuota.into());
        }

        let before = draft.image().partition_totals().all;
        let decided = decide(draft);
        let partitions = before.abs_diff(draft.image().partition_totals().all);
        let debt = buckets.charge(limit, user, partitions as f64, now).delay();
        if !*is_strict {
            self.delay = debt;
        }
        decided
    }

    /// Adds the client's delay to the response, if it has one.
    pub fn finish(self, response: Response) -> Response {
        match self.delay.as_millis() as u32 {
            0 => response,
            delay_ms => Response::Throttled { delay_ms, response: Box::new(response) },
        }
    }
}
