//! The replication metrics: traffic, and the followers' state as seen by the leaders.

use std::sync::atomic::AtomicI64;

use norn_core::replica::Replication;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

/// Where a leader takes the records for a follower from.
#[derive(Clone, Copy)]
pub enum RecordSource {
    Memory,
    SendFile,
    Log,
}

#[derive(Default)]
pub(super) struct ReplicationMetrics {
    pub bytes_in: Counter,
    pub bytes_out: Counter,
    /// The bytes sent to followers, by [`RecordSource`].
    pub bytes_from: [Counter; 3],
    pub under_replicated: Gauge<i64, AtomicI64>,
    pub under_min_isr: Gauge<i64, AtomicI64>,
    lag: Gauge<i64, AtomicI64>,
    moving: Gauge<i64, AtomicI64>,
    move_lag: Gauge<i64, AtomicI64>,
    pub move_bytes_out: Counter,
    pub throttled_bytes_out: Counter,
    isr_shrinks: Counter,
    isr_expands: Counter,
    elections: Counter,
    unclean_elections: Counter,
}

impl ReplicationMetrics {
    pub fn register(&self, r: &mut Registry) {
        let topics = "kafka_server_brokertopicmetrics_";
        let replicas = "kafka_server_replicamanager_";
        let received = "Bytes of record batches from leaders";
        r.register(format!("{topics}replicationbytesin"), received, self.bytes_in.clone());
        let sent = "Bytes of record batches for followers";
        r.register(format!("{topics}replicationbytesout"), sent, self.bytes_out.clone());

        let [memory, send_file, log] = self.bytes_from.clone();
        r.register("norn_replication_memory_bytes", "Bytes sent to followers from memory", memory);
        r.register("norn_replication_sendfile_bytes", "Bytes sent to followers by sendfile", send_file);
        r.register("norn_replication_read_bytes", "Bytes read from logs and verified for followers", log);
        let few = "Partitions led here with a replica that is not in sync";
        r.register(format!("{replicas}underreplicatedpartitions"), few, self.under_replicated.clone());

        let too_few = "Partitions led here with fewer replicas in sync than min.insync.replicas";
        r.register(format!("{replicas}underminisrpartitioncount"), too_few, self.under_min_isr.clone());
        let shrinks = "Times that a replica has left the ISR of a partition led here";
        r.register(format!("{replicas}isrshrinks"), shrinks, self.isr_shrinks.clone());
        let expands = "Times that a replica has joined the ISR of a partition led here";
        r.register(format!("{replicas}isrexpands"), expands, self.isr_expands.clone());

        let elections = "Times that this broker has become a partition's leader";
        r.register("norn_leader_elections", elections, self.elections.clone());
        let unclean =
            "Times that this broker has become a partition's leader although it may lack committed records";
        r.register(
            "kafka_controller_controllerstats_uncleanleaderelections",
            unclean,
            self.unclean_elections.clone(),
        );

        let lag = "Records of partitions led here that followers have not acknowledged";
        r.register("norn_replication_lag_records", lag, self.lag.clone());
        let moving = "Partitions led here that are being reassigned";
        r.register(format!("{replicas}reassigningpartitions"), moving, self.moving.clone());
        let left = "Records of partitions led here that replicas added by reassignments have not copied yet";
        r.register("norn_reassignment_lag_records", left, self.move_lag.clone());

        let moved = "Bytes sent to the replicas that reassignments add, until those have caught up";
        r.register(format!("{topics}reassignmentbytesout"), moved, self.move_bytes_out.clone());
        let throttled = "Bytes sent to followers under a throttle";
        r.register("norn_replication_throttled_bytes", throttled, self.throttled_bytes_out.clone());
    }

    /// Updates the metrics for a change in a partition's replication state. `None` means that this broker is not the leader.
    pub fn changed(&self, before: Option<Replication>, now: Option<Replication>) {
        if before == now {
            return;
        }

        let incompatibility =
            |of: fn(&Replication) -> i64| now.as_ref().map_or(0, of) - before.as_ref().map_or(0, of);
        self.lag.inc_by(incompatibility(|partition| partition.lag));
        self.moving.inc_by(incompatibility(|partition| partition.move_lag.is_some().into()));
        self.move_lag.inc_by(incompatibility(|partition| partition.move_lag.unwrap_or(0)));
        self.under_replicated
            .inc_by(incompatibility(|partition| (partition.in_sync < partition.replicas).into()));
        self.under_min_isr.inc_by(incompatibility(|partition| (!partition.has_min_isr).into()));
        match (before, now) {
            (Some(before), Some(now)) if before.epoch == now.epoch => {
                if now.in_sync < before.in_sync {
                    norn_env::sometimes!("ISR shrinks");
                    self.isr_shrinks.inc();
                } else if now.in_sync > before.in_sync {
                    norn_env::sometimes!("ISR expands");
                    self.isr_expands.inc();
                }
            }
            (_, Some(now)) => {
                self.elections.inc();
                self.unclean_elections.inc_by(now.is_unclean.into());
            }
            (_, None) => {}
        }
    }
}
