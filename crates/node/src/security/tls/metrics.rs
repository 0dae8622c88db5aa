//! The metrics of transports and certificates, by listener.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge};

use super::node::NodeTls;
use super::reloading::ReloadingTls;

pub struct TlsMetrics(pub Arc<NodeTls>);

impl fmt::Debug for TlsMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsMetrics")
    }
}

impl TlsMetrics {
    /// Encodes one metric for each port with keys.
    fn encode_per_port<M: EncodeMetric>(
        &self,
        encoder: &mut DescriptorEncoder,
        name: &str,
        help: &str,
        kind: MetricType,
        value: impl Fn(&ReloadingTls) -> M,
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, kind)?;
        for keys in self.0.all_keys() {
            let labels = [("listener", keys.listener())];
            let metric = family.encode_family(&labels)?;
            value(keys).encode(metric)?;
        }
        Ok(())
    }

    fn handshake_failures(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help =
            "Connections that failed the TLS handshake, or used TLS on a plaintext listener or the reverse";
        let mut family =
            encoder.encode_descriptor("norn_tls_handshake_failures", help, None, MetricType::Counter)?;
        for (activity, _) in self.0.all() {
            let labels = [("listener", activity.listener.as_str())];
            ConstCounter::new(activity.failures()).encode(family.encode_family(&labels)?)?;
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
        self.handshake_failures(&mut encoder)?;

        let help = "Expiry time of the listener's certificate, as a Unix timestamp";
        self.encode_per_port(
            &mut encoder,
            "norn_tls_certificate_expiry_timestamp_seconds",
            help,
            Gauge,
            |keys| ConstGauge::new(keys.current().certificate.not_after_ms / 1000),
        )?;

        let help = "Reloads of the listener's changed key or trust files";
        self.encode_per_port(&mut encoder, "norn_tls_reloads", help, Counter, |keys| {
            ConstCounter::new(keys.reloads().0)
        })?;

        let help = "1 while the listener's key files are invalid and it keeps using the previous keys";
        self.encode_per_port(&mut encoder, "norn_tls_reload_failing", help, Gauge, |keys| {
            ConstGauge::new(i64::from(keys.reloads().1))
        })
    }
}
