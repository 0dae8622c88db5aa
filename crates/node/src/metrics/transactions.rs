//! The producers and transactions in this broker's partitions.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

/// The transaction metrics. The gauges are updated by the scan for hanging transactions, so they are at most a few seconds old.
#[derive(Default)]
pub struct TransactionMetrics {
    pub failed_verifications: Counter,
    pub hanging_aborted: Counter,
    pub late_partitions: Gauge,
    pub last_stable_lag_max: Gauge,
    pub aborted: Gauge,
    pub producer_ids: Gauge,
}

impl TransactionMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let name = "kafka_server_addpartitionstotxnmanager_verificationfailures";
        let help = "First batches of a transaction that failed verification, because the coordinator rejected \
             them or was unreachable";
        registry.register(name, help, self.failed_verifications.clone());
        let name = "kafka_server_replicamanager_partitionswithlatetransactionscount";
        let help = "Led partitions with a transaction that is open for five minutes beyond transaction.max.timeout.ms";
        registry.register(name, help, self.late_partitions.clone());
        let help = "Producer ids whose state this broker keeps, counted once for each partition";
        registry.register("kafka_server_replicamanager_produceridcount", help, self.producer_ids.clone());

        let help = "Transactions that this broker has aborted since no coordinator knew them";
        registry.register("norn_hanging_transactions_aborted", help, self.hanging_aborted.clone());
        let help =
            "Largest gap between the high watermark and the last stable offset of any partition led here";
        registry.register("norn_last_stable_offset_lag_max", help, self.last_stable_lag_max.clone());
        let help = "Aborted transactions in the logs of this broker, each of which takes 32 bytes of memory";
        registry.register("norn_log_aborted_transactions", help, self.aborted.clone());
    }
}
