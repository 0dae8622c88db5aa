//! Counts logins, and connections that are closed for lack of a valid login. The counters use Kafka's names where those exist.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ListenerLabel {
    listener: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReasonLabels {
    listener: String,
    reason: &'static str,
}

/// Why the broker closes a connection whose login has not failed.
#[derive(Clone, Copy, Debug)]
pub enum Disconnect {
    TimedOut,
    Displaced,
    UserDeleted,
    CertificateInvalid,
}

/// The labels of [`Disconnect`], in its order.
const REASONS: [&str; 4] = ["timeout", "displaced", "user_deleted", "certificate_invalid"];

/// The metrics of all listeners.
#[derive(Default)]
pub(super) struct LoginMetrics {
    logins: Family<ListenerLabel, Counter>,
    failed_logins: Family<ListenerLabel, Counter>,
    renewals: Family<ListenerLabel, Counter>,
    failed_renewals: Family<ListenerLabel, Counter>,
    expired: Family<ListenerLabel, Counter>,
    disconnects: Family<ReasonLabels, Counter>,
    pending: Family<ListenerLabel, Gauge>,
}

/// The metrics of one listener.
pub(super) struct ListenerMetrics {
    pub logins: Counter,
    pub failed_logins: Counter,
    pub renewals: Counter,
    pub failed_renewals: Counter,
    pub expired: Counter,
    pub disconnects: [Counter; REASONS.len()],
    pub pending: Gauge,
}

impl LoginMetrics {
    pub fn register(&self, registry: &mut Registry) {
        for (name, help, family) in [
            ("successful_authentication", "Connections that have logged in with TLS or SASL", &self.logins),
            (
                "failed_authentication",
                "Connections whose TLS handshake or login has failed",
                &self.failed_logins,
            ),
            ("successful_reauthentication", "SASL sessions that were re-authenticated", &self.renewals),
            ("failed_reauthentication", "Failed SASL re-authentications", &self.failed_renewals),
            (
                "expired_connections_killed",
                "Connections closed because a request arrived or was still pending after their SASL \
                 session had expired",
                &self.expired,
            ),
        ] {
            registry.register(format!("kafka_server_socketservermetrics_{name}"), help, family.clone());
        }
        let help = "Connections closed because their login or first request timed out, newer connections evicted \
             them, or their user or certificate became invalid";
        registry.register("norn_login_disconnects", help, self.disconnects.clone());
        registry.register(
            "norn_pending_logins",
            "Connections in their TLS handshake or login, or before their first request",
            self.pending.clone(),
        );
    }

    /// Creates the series of a listener, at 0.
    pub fn for_listener(&self, listener: &str) -> ListenerMetrics {
        let label = ListenerLabel { listener: listener.to_owned() };
        let counter = |family: &Family<ListenerLabel, Counter>| family.get_or_create(&label).clone();
        let disconnects = REASONS.map(|reason| {
            self.disconnects.get_or_create(&ReasonLabels { listener: listener.to_owned(), reason }).clone()
        });
        let pending = self.pending.get_or_create(&label).clone();
        ListenerMetrics {
            logins: counter(&self.logins),
            failed_logins: counter(&self.failed_logins),
            renewals: counter(&self.renewals),
            failed_renewals: counter(&self.failed_renewals),
            expired: counter(&self.expired),
            disconnects,
            pending,
        }
    }
}
