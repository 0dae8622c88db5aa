//! Prevents automatic topic creation from taking the name of a topic that a mirror is about to copy.

use futures::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use norn_core::{
    metadata::Mirror,
    mirror::{
        Reservation,
        topics::{Listing, found},
    },
};
use norn_env::{
    clock::{self, Duration},
    log_limit::LogLimit,
    sync::Mutex,
};
use tracing::info;

use super::{Mirrors, error::RoundError, reader::Reader};

/// How long automatic creation waits for a source. After a failover the source is gone, and must not prevent new topics.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time between log lines about reserved names. Clients repeat their request several times a second.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limits the log lines about reserved names.
pub struct ReservedLog(Mutex<LogLimit>);

impl Default for ReservedLog {
    fn default() -> Self {
        ReservedLog(Mutex::new(LogLimit::new(LOG_INTERVAL)))
    }
}

impl Mirrors {
    /// The missing topics among `names` that may be created automatically.
    pub async fn unreserved(&self, mut names: Vec<String>) -> Vec<String> {
        let image = self.controller.image();
        let reservations = Reservation::all(&image);
        for reservation in &reservations {
            self.remove_reserved(&mut names, reservation.mirror(), |name| reservation.covers(name));
        }

        // The remaining names are reserved only while the source has a topic that they would block.
        let lookups: Vec<_> =
            reservations.iter().map(|reservation| self.blocked_at_source(reservation, &names)).collect();
        let listings = join_all(lookups).await;
        for (reservation, listing) in reservations.iter().zip(&listings) {
            let blocks =
                |name: &str| reservation.blocked_by(name).iter().any(|other| found(listing, other).is_some());
            self.remove_reserved(&mut names, reservation.mirror(), blocks);
        }
        names
    }

    /// Returns the source's metadata for the topics that `names` would block. The result is empty if the source does not answer
    /// in time.
    async fn blocked_at_source(&self, reservation: &Reservation<'_>, names: &[String]) -> Listing {
        let blocked: Vec<String> = names.iter().flat_map(|name| reservation.blocked_by(name)).collect();
        if blocked.is_empty() {
            return Listing::new();
        }
        let lookup = self.look_up(reservation.mirror(), &blocked);
        match clock::timeout_at(clock::now() + LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(listing)) => listing,
            Ok(Err(_)) | Err(_) => Listing::new(),
        }
    }

    /// Boxed, so that the futures of Metadata requests do not contain a client.
    fn look_up<'a>(
        &'a self,
        mirror: &'a Mirror,
        names: &'a [String],
    ) -> BoxFuture<'a, Result<Listing, RoundError>> {
        async move {
            let _permit = self.mailboxes.probing.acquire(1).await;
            let from = mirror.options.from.as_deref();
            let cluster = Some(mirror.source_cluster.as_str());
            let mut reader = Reader::connect(&self.sources, &mirror.name, from, cluster).await?;
            reader.find(names).await
        }
        .boxed()
    }

    fn remove_reserved(&self, names: &mut Vec<String>, mirror: &Mirror, is_reserved: impl Fn(&str) -> bool) {
        let Some(first) = names.iter().find(|name| is_reserved(name)) else { return };
        if self.reserved_log.0.lock().admit(clock::now()) {
            info!(
                "topic {first} is not created automatically, because mirror {} may copy a topic of that \
                 name: if it is a local topic, create it with `norn topic create`, or exclude it from the \
                 mirror with --exclude-topics",
                mirror.name
            );
        }
        names.retain(|name| !is_reserved(name));
    }
}
