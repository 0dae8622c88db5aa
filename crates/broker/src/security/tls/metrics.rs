//! The metrics of transports and certificates, by listener.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::{counter::ConstCounter, gauge::ConstGauge, MetricType};

use super::activity::Activity;
use super::node::NodeTls;
use super::reloading::ReloadingTls;

pub(crate) struct TlsMetrics(pub Arc<NodeTls>);

impl fmt::Debug for TlsMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsMetrics")
    }
}

impl TlsMetrics {
    /// Encodes one metric for each listener that has a value of it.
    fn by_listener<M: EncodeMetric>(
        &self,
        encoder: &mut DescriptorEncoder,
        (name, help, kind): (&str, &str, MetricType),
        value: impl Fn(&Activity, Option<&ReloadingTls>) -> Option<M>,
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for (activity, keys) in self.0.all() {
            if let Some(metric) = value(activity, keys) {
                metric.encode(family.encode_family(&[("listener", activity.listener.as_str())])?)?;
            }
        }
        Ok(())
    }

    fn open_connections(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "Accepted connections of clients and other nodes, with and without TLS";
        let mut family = encoder.encode_descriptor("norn_open_connections", help, None, MetricType::Gauge)?;
        for (activity, _) in self.0.all() {
            for (transport, open) in activity.open() {
                let labels = [("listener", activity.listener.as_str()), ("transport", transport)];
                ConstGauge::new(open).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl Collector for TlsMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        use MetricType::{Counter, Gauge};
        self.open_connections(&mut encoder)?;
        let failures = (
            "norn_tls_handshake_failures",
            "Connections that TLS has refused, or whose peer spoke the other transport",
            Counter,
        );
        self.by_listener(&mut encoder, failures, |activity, _| Some(ConstCounter::new(activity.failures())))?;
        let expiry = (
            "norn_tls_certificate_expiry_timestamp_seconds",
            "When the listener's certificate expires, since 1970",
            Gauge,
        );
        self.by_listener(&mut encoder, expiry, |_, keys| {
            Some(ConstGauge::new(keys?.current().certificate.not_after_ms / 1000))
        })?;
        let reloads = (
            "norn_tls_reloads",
            "Times that the listener has begun to use changed key or trust files",
            Counter,
        );
        self.by_listener(&mut encoder, reloads, |_, keys| Some(ConstCounter::new(keys?.reloads().0)))?;
        let failing = (
            "norn_tls_reload_failing",
            "1 while the listener's files are invalid, and it keeps its former keys",
            Gauge,
        );
        self.by_listener(&mut encoder, failing, |_, keys| Some(ConstGauge::new(i64::from(keys?.reloads().1))))
    }
}
