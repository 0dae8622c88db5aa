//! Generates the configuration of a broker: some settings have their defaults, others unusual values, so that rare
//! situations become common.

use std::collections::BTreeMap;

use norn_env::sim::Stream;

/// The address of the host of the broker with this index.
pub fn broker_ip(index: usize) -> std::net::Ipv4Addr {
    std::net::Ipv4Addr::new(10, 0, 100, index as u8 + 1)
}

/// A reserve that fits a small disk, and a stall timeout that some stalls exceed.
fn disk_limits(rng: &Stream) -> BTreeMap<String, String> {
    let stall_ms_max = *rng.pick(&[3_000, 20_000]);
    BTreeMap::from([
        ("internal.reserve.bytes".to_owned(), "262144".to_owned()),
        ("log.dir.stall.timeout.ms".to_owned(), rng.range(100..stall_ms_max).to_string()),
    ])
}

/// Times after which records and offsets expire: far longer than all jumps of the clocks together.
fn expiry(rng: &Stream) -> BTreeMap<String, String> {
    let mut config = BTreeMap::new();
    if rng.chance(0.35) {
        config.insert("log.retention.hours".to_owned(), "10".to_owned());
    }
    if rng.chance(0.35) {
        config.insert("offsets.retention.minutes".to_owned(), "100".to_owned());
        let interval_ms = rng.range(1_000..10_000).to_string();
        config.insert("offsets.retention.check.interval.ms".to_owned(), interval_ms);
    }
    config
}

/// Each of these settings with this probability.
fn some_of(rng: &Stream, probability: f64, settings: &[(&str, &str)]) -> BTreeMap<String, String> {
    let drawn = settings.iter().filter(|_| rng.chance(probability));
    drawn.map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Generates limits that correct clients stay within. A broker that leaks the limited resource locks the clients out.
fn limits(rng: &Stream) -> BTreeMap<String, String> {
    let all = [
        ("max.connections.per.ip", "30"),
        ("socket.request.max.bytes", "1048588"),
        ("producer.id.expiration.ms", "36000000"),
        ("trust.compressed.batches", "true"),
        ("offset.metadata.max.bytes", "16"),
        ("max.connections", "1000"),
        ("group.max.size", "16"),
        // Only failed writes tell that the disk is full.
        ("log.dir.min.free.bytes", "0"),
        // A full index rolls the segment.
        ("log.index.size.max.bytes", "256"),
    ];
    some_of(rng, 0.2, &all)
}

/// Generates limits that no healthy world reaches, unless the broker reads them in a wrong unit or with too few bits.
pub fn distant_limits(rng: &Stream) -> BTreeMap<String, String> {
    let all = [
        ("log.retention.ms", "4294967297"),
        ("log.retention.bytes", "4294967297"),
        ("offsets.commit.timeout.ms", "4000"),
    ];
    some_of(rng, 0.03, &all)
}

/// Settings that an operator may change between two processes of a broker: no checker relies on them.
const CHANGEABLE: [&str; 16] = [
    "broker.session.timeout.ms",
    "connections.max.idle.ms",
    "fetch.max.bytes",
    "internal.journal.file.bytes",
    "leader.imbalance.check.interval.seconds",
    "log.index.interval.bytes",
    "log.preallocate",
    "log.roll.ms",
    "log.segment.bytes",
    "max.incremental.fetch.session.cache.slots",
    "num.partitions",
    "num.replica.fetchers",
    "offsets.topic.segment.bytes",
    "queued.max.request.bytes",
    "queued.max.requests",
    "replica.lag.time.max.ms",
];

/// New values of some settings, by Kafka's names.
pub fn changes(rng: &Stream) -> BTreeMap<String, String> {
    let mut config = draw_member(rng, 0, 1);
    config.retain(|name, _| CHANGEABLE.contains(&name.as_str()));
    config
}

/// The configuration of a node of a cluster whose first `voters` nodes vote.
pub fn draw_member(rng: &Stream, index: usize, voters: usize) -> BTreeMap<String, String> {
    let mut config = draw(rng, index);
    // A voter needs no listener for controllers, and every second one has none.
    let has_listener = index >= voters || index.is_multiple_of(2);
    let addresses: Vec<String> = (1..=voters).map(|id| format!("{id}@broker-{id}:5001")).collect();
    if has_listener {
        super::changes::set_listeners(&mut config, index, super::Serves::PeersAndClients);
    }

    let mut set = |name: &str, value: String| config.insert(name.to_owned(), value);
    set("controller.quorum.voters", addresses.join(","));
    if voters <= 2 {
        // The defaults count only voters, and the checkers expect two replicas on two brokers.
        set("default.replication.factor", "2".to_owned());
        set("offsets.topic.replication.factor", "2".to_owned());
    }
    if rng.chance(0.5) {
        set("broker.session.timeout.ms", rng.range(1_500..9_000).to_string());
    }
    if rng.chance(0.7) {
        let lag_ms_max = *rng.pick(&[1_500, 10_000]);
        set("replica.lag.time.max.ms", rng.range(300..lag_ms_max).to_string());
    }
    if rng.chance(0.5) {
        set("leader.imbalance.check.interval.seconds", rng.range(1..20).to_string());
    }
    if rng.chance(0.1) {
        set("auto.leader.rebalance.enable", "false".to_owned());
    }
    if rng.chance(0.3) {
        set("broker.heartbeat.interval.ms", rng.range(100..700).to_string());
    }
    if rng.chance(0.4) {
        set("num.replica.fetchers", rng.pick(&[1, 1, 3, 5]).to_string());
    }
    config
}

/// The configuration, by Kafka's names.
pub fn draw(rng: &Stream, index: usize) -> BTreeMap<String, String> {
    let mut config: BTreeMap<_, _> = disk_limits(rng).into_iter().chain(expiry(rng)).collect();
    let mut set = |name: &str, value: String| config.insert(name.to_owned(), value);
    let dir_count = *rng.pick(&[1, 1, 1, 2, 3]);
    let dirs: Vec<String> = (0..dir_count).map(|dir| format!("/data/{dir}")).collect();
    set("node.id", (index + 1).to_string());
    set("listeners", format!("PLAINTEXT://{}:9092", broker_ip(index)));
    set("http.port", "-1".to_owned());
    set("log.dirs", dirs.join(","));
    set("num.partitions", rng.range(1..5).to_string());
    set("offsets.topic.num.partitions", rng.range(1..5).to_string());
    set("group.initial.rebalance.delay.ms", rng.range(0..2_000).to_string());
    set("group.min.session.timeout.ms", "1000".to_owned());
    set("log.retention.check.interval.ms", rng.range(1_000..30_000).to_string());
    set("log.segment.delete.delay.ms", rng.range(0..20_000).to_string());
    if rng.chance(0.2) {
        set("flush.mode", "async".to_owned());
    }

    // Each unusual value is rare, so that few of them occur together.
    let odd = |rng: &Stream| rng.chance(0.35);
    // Most journal files are short, and so are reused cyclically. No run lasts long enough to fill the large ones.
    let journal_bytes = if rng.chance(0.8) { 1_u64 << rng.range(15..20) } else { 2 << 20 };
    set("internal.journal.file.bytes", journal_bytes.to_string());
    if odd(rng) {
        set("internal.metadata.snapshot.entries", rng.range(2..50).to_string());
    }
    if odd(rng) {
        set("log.index.interval.bytes", (1_u64 << rng.range(6..16)).to_string());
    }
    if odd(rng) {
        set("log.segment.bytes", "1048576".to_owned());
    }
    if odd(rng) {
        set("offsets.topic.segment.bytes", (rng.range(1..4) << 20).to_string());
    }
    if odd(rng) {
        set("log.roll.ms", rng.range(2_000..40_000).to_string());
    }
    if odd(rng) {
        set("log.preallocate", "true".to_owned());
    }
    if odd(rng) {
        set("log.message.timestamp.type", "LogAppendTime".to_owned());
    }
    if odd(rng) {
        set("queued.max.requests", rng.range(1..20).to_string());
    }
    if odd(rng) {
        set("queued.max.request.bytes", (rng.range(2..16) << 20).to_string());
    }
    if odd(rng) {
        set("max.incremental.fetch.session.cache.slots", rng.range(0..4).to_string());
    }
    if odd(rng) {
        set("fetch.max.bytes", (rng.range(4..512) << 10).to_string());
    }
    if odd(rng) {
        set("connections.max.idle.ms", rng.range(5_000..60_000).to_string());
    }
    config.into_iter().chain(limits(rng)).collect()
}
