//! Counts the records that were converted for clients before Kafka 0.11. An operator sees whether there still are any.

use prometheus_client::{metrics::counter::Counter, registry::Registry};

/// Kafka's `ProduceMessageConversionsPerSec` and `FetchMessageConversionsPerSec`.
#[derive(Default)]
pub struct ConversionMetrics {
    pub produced: Counter,
    pub fetched: Counter,
}

impl ConversionMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let topics = "kafka_server_brokertopicmetrics_";
        let help = "Produced records that were converted from message format v0 or v1";
        registry.register(format!("{topics}producemessageconversions"), help, self.produced.clone());
        let help = "Fetched records that were converted to message format v0 or v1";
        registry.register(format!("{topics}fetchmessageconversions"), help, self.fetched.clone());
    }
}
