//! The idle world, which measures the cost of virtual time without requests.

use std::collections::BTreeMap;

use norn_clients::workload::{Plan, TopicPlan, TrimPlan};
use norn_env::sim::net::NetConfig;

use super::{BrokerNode, DiskSpeed, Phases, Tape, World, broker_ip};

/// Long enough to make the cost of the start negligible.
const LASTS_MS: u64 = 3_000_000;
const PARTITIONS: i32 = 6;

impl Tape {
    /// One broker with the default configuration and an empty topic, without clients and faults.
    pub fn idle(seed: u64) -> Self {
        let settings = [
            ("node.id", "1".to_owned()),
            ("listeners", format!("PLAINTEXT://{}:9092", broker_ip(0))),
            ("http.port", "-1".to_owned()),
            ("log.dirs", "/data/0".to_owned()),
        ];
        let disk = DiskSpeed {
            read_us: 20..300,
            write_us: 4..40,
            sync_us: 50..2_000,
            meta_us: 10..200,
            slow: 0.0,
            cold_reads: 0.0,
            throughput: None,
        };
        let broker = BrokerNode {
            config: settings.map(|(name, value)| (name.to_owned(), value)).into(),
            clock_offset_ms: 0,
            clock_drift_ppm: 0,
            disk,
        };
        let topic = TopicPlan {
            name: "t0".to_owned(),
            partitions: PARTITIONS,
            auto: false,
            sync: true,
            trim: TrimPlan::Never,
            configs: BTreeMap::new(),
        };
        let phases = Phases {
            start_ms: 1_000,
            steady_ms: 1_000,
            chaos_ms: LASTS_MS,
            heal_ms_max: 90_000,
            read_back_ms_max: 300_000,
        };
        let world = World {
            brokers: vec![broker],
            net: NetConfig::default(),
            splits_one_in: None,
            buggify: false,
            small_limits: false,
            hasty_operator: false,
            security: Default::default(),
            store: None,
            phases,
        };
        Self {
            seed,
            world,
            faults: vec![],
            misbehaviour: Default::default(),
            mirror: None,
            experiments: None,
            liveness: None,
            reseeds: vec![],
            clients: Plan {
                seed,
                topics: vec![topic],
                clients: vec![],
                offsets_sync: true,
                default_sync: true,
                default_append_time: false,
                forwards_twice: false,
                zstd: false,
                idle_partitions: 0,
                replication_factor: 1,
                scenarios: vec![],
                transactions: None,
                groups: None,
            },
        }
    }
}
