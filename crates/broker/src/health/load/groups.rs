//! How many groups of each type and state this broker coordinates.

use std::{collections::BTreeMap, fmt, sync::Arc};

use norn_coordinators::coordinator::{CoordinatorHandle, Coordinators, await_response};
use norn_core::group::{Coordinator, StateFilter};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_protocol::ErrorCode;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// How long all coordinators may take.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of groups that a coordinator lists per query, which takes less than a millisecond.
const GROUPS_AT_ONCE: usize = 1024;

/// The numbers of groups, by type and state.
pub(super) type Counts = BTreeMap<(&'static str, &'static str), i64>;

pub(super) struct GroupCounts {
    groups: Arc<Coordinators>,
    latest: Mutex<Counts>,
}

impl GroupCounts {
    pub fn new(groups: Arc<Coordinators>) -> GroupCounts {
        GroupCounts { groups, latest: Mutex::default() }
    }

    pub async fn measure(&self) {
        // These series always exist, so that a sum over them is never absent.
        let mut counts = Counts::from(["classic", "consumer", "share"].map(|kind| ((kind, "Stable"), 0)));
        let deadline = clock::now() + TIMEOUT;
        for coordinator in self.groups.all() {
            // A coordinator that is loading or stopping has no groups to count.
            let _ = count(&coordinator, &mut counts, deadline).await;
        }
        *self.latest.lock() = counts;
    }

    pub fn latest(&self) -> Counts {
        self.latest.lock().clone()
    }
}

pub(super) fn encode(encoder: &mut DescriptorEncoder, counts: &Counts) -> fmt::Result {
    let help = "Groups that this broker coordinates, by type (classic, consumer or share) and state";
    let mut family = encoder.encode_descriptor("norn_groups", help, None, MetricType::Gauge)?;
    for ((kind, state), count) in counts {
        ConstGauge::new(*count).encode(family.encode_family(&[("type", *kind), ("state", *state)])?)?;
    }
    Ok(())
}

async fn count(
    coordinator: &CoordinatorHandle,
    counts: &mut Counts,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    let mut after: Option<Arc<str>> = None;
    loop {
        let read = move |state: &Coordinator| {
            state.list_groups(&StateFilter::default(), after.as_ref(), GROUPS_AT_ONCE)
        };
        let response = coordinator.query(deadline, read).await?;
        let reply = await_response(response, deadline).await?;
        let (listed, last) = reply?;
        for group in &listed {
            *counts.entry((group.kind.name(), group.state)).or_default() += 1;
        }
        if last.is_none() {
            return Ok(());
        }
        after = last;
    }
}
