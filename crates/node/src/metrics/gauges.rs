//! Gauges whose values a collector computes when `/metrics` is requested.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeGaugeValue, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// Encodes gauges without labels, each from its name, help text and value.
pub fn encode_gauges(
    encoder: &mut DescriptorEncoder,
    gauges: impl IntoIterator<Item = (&'static str, &'static str, impl EncodeGaugeValue)>,
) -> fmt::Result {
    for (name, help, value) in gauges {
        ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    }
    Ok(())
}
