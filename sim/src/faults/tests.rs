//! Tests of disks after failed syncs, where the operating system still returns bytes that it will not write; and of
//! overlapping faults.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use madsim::runtime::{Handle as Runtime, NodeHandle};
use madsim::task::NodeId;
use norn_clients::check::History;
use norn_clients::client::{ClientOptions, Cluster, ProduceResult, VersionChoice, produce_request};
use norn_clients::workload::create_topics;
use norn_env::clock;
use norn_env::disk::Disk;
use norn_env::sim::disk::{DiskCtl, DiskOp, Failure};
use norn_env::sim::{NetCtl, Options, Stream, node, simulate, world};
use norn_env::task::{self, Handle};
use norn_log::dir::{DirConfig, DirExit, JournalConfig, LogDir};
use norn_log::wal::{Record, Wal, WalConfig};
use norn_log::{FlushMode, LogConfig, LogId, PartitionLog};
use norn_protocol::batch::{Batch, BatchOptions, Record as Message, build_batch};
use norn_protocol::types::{LeaderEpoch, Offset, TopicId};
use uuid::Uuid;

use super::injector::FaultInjector;
use super::{Direction, Fault};
use crate::tape::{Tape, Timed, broker_ip};
use crate::world::{BrokerHost, Clients};

/// A simulated host that runs one process at a time.
#[derive(Clone, Copy)]
struct Host(NodeId);

impl Host {
    fn new() -> Self {
        Self(Runtime::current().create_node().build().id())
    }

    /// Runs a process and kills it afterwards.
    async fn process<F>(self, f: impl FnOnce(Disk) -> F + Send + 'static) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let host = Runtime::current().get_node(self.0).expect("it was made here");
        let main = async { f(Disk::open(Path::new("/data")).expect("a simulated disk opens")).await };
        let output = host.spawn(main).await.expect("nobody ends it");
        Runtime::current().kill(self.0);
        Runtime::current().restart(self.0);
        output
    }

    fn lose_power(self) {
        DiskCtl::current().power_fail_on_next_reset(node::key(self.0));
        Runtime::current().kill(self.0);
        Runtime::current().restart(self.0);
    }
}

/// Lets the next sync of this node fail for a file whose path contains `path`.
fn fail_a_sync_of(node: u64, path: &str) {
    let failure = Failure { op: DiskOp::Sync, path: path.to_owned(), count: 1, errno: libc::EIO };
    DiskCtl::current().fail(node, failure);
}

/// Runs `life`, lets another process `find` what it left and add to it, and loses the power. What the third process finds must be the
/// same: the first one may have left bytes or names that are not synced, but the second one has told others of what it found.
fn keeps_what_was_found<T, L, F>(
    seed: u64,
    life: impl FnOnce(Disk) -> L + Send + 'static,
    find: impl Fn(Disk, bool) -> F + Copy + Send + 'static,
) where
    L: Future<Output = ()> + Send + 'static,
    F: Future<Output = T> + Send + 'static,
    T: PartialEq + std::fmt::Debug + Send + 'static,
{
    let (found, after) = simulate(seed, Options::default(), move || async move {
        let host = Host::new();
        host.process(life).await;
        let found = host.process(move |disk| find(disk, true)).await;
        host.lose_power();
        (found, host.process(move |disk| find(disk, false)).await)
    });
    assert_eq!(after, found, "seed {seed}");
}

async fn wal(disk: Disk) -> (Wal, Vec<u64>) {
    let mut indexes = vec![];
    let mut visit = |record: Record| indexes.push(record.index);
    let (wal, _) = Wal::open(disk, "wal", WalConfig { segment_bytes: 10_000 }, &mut visit).await.unwrap();
    (wal, indexes)
}

fn record(index: u64) -> Record {
    Record { index, payload: Bytes::from(vec![index as u8; 3_000]) }
}

async fn find_in_wal(disk: Disk, adds: bool) -> Vec<u64> {
    let (mut wal, mut found) = wal(disk).await;
    if adds {
        wal.append(&[record(99)]).await.unwrap();
        found.push(99);
    }
    found
}

#[test]
fn the_wal_returns_only_durable_records_after_a_failed_sync() {
    let life = |disk: Disk| async move {
        let (mut wal, _) = wal(disk).await;
        wal.append(&[record(1)]).await.unwrap();
        fail_a_sync_of(node::current(), "wal/");
        assert!(wal.append(&[record(2)]).await.is_err());
    };
    for seed in 1..30 {
        keeps_what_was_found(seed, life, find_in_wal);
    }
}

/// The log, and the guards that keep its directory open.
async fn log(disk: Disk, flush: FlushMode) -> (PartitionLog, (LogDir, Handle<DirExit>)) {
    let journal = JournalConfig { file_bytes: 64 << 10, ..JournalConfig::default() };
    let (dir, task) = LogDir::open(disk, DirConfig { node_id: 1, cluster_id: None, journal }).await.unwrap();
    let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(Uuid::from_u128(1)) };
    let config = LogConfig { flush, ..LogConfig::default() };
    let (log, _) = dir.open_log(id, config, false, &mut |_| {}).await.unwrap();
    (log, (dir, task))
}

/// Large enough to be synced in place: the journal gets copies of smaller writes.
fn large_message() -> Message {
    Message { value: Some(Bytes::from(vec![7; 20_000])), ..Message::default() }
}

async fn append(log: &mut PartitionLog) -> bool {
    let messages = [large_message()];
    let bytes = build_batch(&messages, BatchOptions::default()).unwrap();
    let batch = Batch::split_all(bytes).unwrap().remove(0);
    let at = log.end();
    let epoch = log.epochs().last().map_or(LeaderEpoch(0), |latest| latest.epoch);
    let written = log.append(&[(batch, at)], epoch, None).await;
    written.is_ok() && log.sync().await.is_ok()
}

#[test]
fn a_log_returns_only_durable_records_after_a_failed_sync() {
    for (seed, flush) in (1..30).zip([FlushMode::Sync, FlushMode::Async].into_iter().cycle()) {
        let life = move |disk: Disk| async move {
            let (mut log, _dir) = log(disk, flush).await;
            assert!(append(&mut log).await);
            fail_a_sync_of(node::current(), "t-0/");
            append(&mut log).await;
        };
        keeps_what_was_found(seed, life, move |disk, adds| async move {
            let (mut log, _dir) = log(disk, flush).await;
            assert!(!adds || append(&mut log).await);
            log.end()
        });
    }
}

/// Everything that changes the files of a log.
async fn use_log(disk: Disk) {
    let (mut log, _dir) = log(disk, FlushMode::Sync).await;
    for epoch in 0..4 {
        log.assign_epoch(LeaderEpoch(epoch), log.end()).await.unwrap();
        for _ in 0..2 {
            assert!(append(&mut log).await);
        }
        log.roll().await.unwrap();
        assert!(append(&mut log).await);
        log.delete_before(Offset(log.end().0 - 2)).await.unwrap();
        log.truncate_to(Offset(log.end().0 - 1)).await.unwrap();
    }
    log.restart(Offset(100)).await.unwrap();
}

/// Ends `life` at a step that depends on the seed.
async fn killed(seed: u64, life: impl Future<Output = ()>) {
    let _ = clock::timeout_at(clock::now() + Duration::from_micros(seed * 30), life).await;
}

#[test]
fn a_loss_of_power_takes_nothing_that_a_start_has_found_of_a_log() {
    let find = |disk: Disk, adds: bool| async move {
        let (mut log, _dir) = log(disk, FlushMode::Sync).await;
        let start = log.start();
        assert!(!adds || append(&mut log).await);
        (start, log.end(), log.epochs().to_vec())
    };
    for seed in 1..500 {
        keeps_what_was_found(seed, move |disk| killed(seed, use_log(disk)), find);
    }
}

async fn use_wal(disk: Disk) {
    let (mut wal, _) = wal(disk).await;
    for index in 1..40 {
        wal.append(&[record(index)]).await.unwrap();
        wal.drop_prefix(index.saturating_sub(20)).await.unwrap();
    }
}

#[test]
fn a_loss_of_power_takes_nothing_that_a_start_has_found_of_the_wal() {
    for seed in 1..500 {
        keeps_what_was_found(seed, move |disk| killed(seed, use_wal(disk)), find_in_wal);
    }
}

/// A partition on a full disk needs a leader, since only the leader's retention frees space.
#[test]
fn a_log_on_a_full_disk_gets_a_leader_and_a_durable_epoch() {
    simulate(1, Options::default(), || async {
        let host = Host::new();
        let key = node::key(host.0);
        let op = DiskOp::Write;
        let full = Failure { op, path: ".journal".to_owned(), count: u64::MAX, errno: libc::ENOSPC };
        let led = host.process(move |disk| async move {
            DiskCtl::current().fail(key, full.clone());
            let (mut log, _dir) = log(disk, FlushMode::Sync).await;
            log.assign_epoch(LeaderEpoch(0), log.end()).await.unwrap();
            assert_eq!(log.fault(), None);
            // By then the journal's first file has failed, and no other is started.
            clock::sleep(Duration::from_secs(1)).await;
            // Without a journal, the epoch must be in its file before the record is written.
            DiskCtl::current().clear_failures(key);
            DiskCtl::current()
                .fail(key, Failure { path: "leader-epoch".to_owned(), errno: libc::EIO, ..full });
            assert!(!append(&mut log).await);
            log.fault().is_some()
        });
        assert!(led.await, "what is worse than a full disk is not passed over");
    });
}

fn client_host() -> NodeHandle {
    let client = Runtime::current().create_node().name("client-0").build();
    node::register(client.id(), "client-0", "10.0.1.1".parse().unwrap());
    client
}

/// An injector whose faults may last this long.
fn injector_of(broker: &BrokerHost, lasts_s: u64) -> FaultInjector {
    let end = clock::now() + Duration::from_secs(lasts_s);
    FaultInjector::new(Arc::new(vec![broker.clone()]), Clients { count: 1 }, end, Arc::default())
}

/// A broker's host, a client's host, and an injector whose faults may last a minute.
fn injector() -> (BrokerHost, u64, FaultInjector) {
    let broker = BrokerHost::build(0, Tape::idle(1).world.brokers[0].clone()).unwrap();
    (broker.clone(), node::key(client_host().id()), injector_of(&broker, 60))
}

#[test]
fn a_short_interruption_does_not_end_a_longer_one() {
    simulate(1, Options::default(), || async {
        let (broker, client, injector) = injector();
        let cut = |cut, for_ms| Fault::LinkCut { broker: 0, client: Some(0), cut, for_ms };
        let faults = vec![
            Timed::new(0, cut(Direction::Both, 10_000)),
            Timed::new(1_000, cut(Direction::Both, 50)),
            Timed::new(2_000, cut(Direction::ToBroker, 12_000)),
        ];
        let running = task::spawn("director", async move { injector.run(faults).await });
        let mut left = vec![];
        for at_s in [5, 11, 15] {
            clock::sleep_until(clock::now() + Duration::from_secs(at_s) - world().elapsed()).await;
            let cuts = NetCtl::current().cuts();
            left.push(cuts.iter().map(|cut| (cut.from == client, cut.to == broker.key)).collect::<Vec<_>>());
        }
        running.await.unwrap();
        assert_eq!(left, [vec![(false, false), (true, true)], vec![(true, true)], vec![]]);
    });
}

#[test]
fn a_host_starts_only_after_both_overlapping_faults() {
    for (down_ms, dark_ms) in [(6_000, 1_000), (3_000, 5_000)] {
        simulate(1, Options::default(), move || async move {
            let (broker, _, injector) = injector();
            let faults = vec![
                Timed::new(1_000, Fault::Kill { broker: 0, down_ms }),
                Timed::new(2_000, Fault::PowerLoss { broker: 0, down_ms: dark_ms }),
                Timed::new(2_500, Fault::PowerLoss { broker: 0, down_ms: 100 }),
            ];
            let fault_log = injector.clone();
            let running = task::spawn("director", async move { injector.run(faults).await });
            for (at_ms, runs) in [(500, true), (6_500, false), (7_500, true)] {
                clock::sleep_until(clock::now() + Duration::from_millis(at_ms) - world().elapsed()).await;
                assert_eq!(broker.is_running(), runs, "at {at_ms} ms");
            }
            running.await.unwrap();
            assert_eq!(DiskCtl::current().stats(broker.key).power_losses, 1);
            let counts = [("kill".to_owned(), 1), ("power-loss".to_owned(), 1)];
            assert_eq!(fault_log.fault_log().counts(), counts.into());
        });
    }
}

/// Creates a topic with two partitions and produces to one of them, from a host of its own. Returns the error code.
async fn produce_to(partition: i32, failing: impl FnOnce() + Send + 'static) -> i16 {
    let host = client_host();
    let mut plan = Tape::idle(1).clients;
    plan.topics[0].partitions = 2;
    let client = async move {
        let style = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: 60_000 };
        let at = vec![(broker_ip(0), 9092).into()];
        let rng = Stream::detached(1, "client");
        let mut cluster = Cluster::new(0, "client-0", at, &style, History::new(), rng);
        create_topics(&mut cluster, &plan).await;
        failing();
        let records = build_batch(&[large_message()], BatchOptions::default()).unwrap();
        let connection = cluster.any().await;
        let request = |_| produce_request(9, -1, 5_000, ("t0", Uuid::nil()), vec![(partition, records)]);
        let pending = connection.send_at(9, &request(9)).await.unwrap();
        let (response, _) = pending.response(cluster.deadline()).await.unwrap();
        ProduceResult::all(&response)[0].error
    };
    host.spawn(client).await.unwrap()
}

/// Two partitions in different data directories, one of whose logs fails or hangs; then the broker is asked to stop.
/// Returns the exit error, the log's directory, and the directories without a marker.
fn stopped_after(fault: impl Fn(u64) + Send + 'static) -> (Option<String>, String, Vec<String>) {
    simulate(1, Options::default(), move || async move {
        let mut spec = Tape::idle(1).world.brokers[0].clone();
        spec.config.insert("log.dirs".to_owned(), "/data/0,/data/1".to_owned());
        let broker = BrokerHost::build(0, spec).unwrap();
        let key = broker.key;
        assert_ne!(produce_to(1, move || fault(key)).await, 0);
        let injector = injector_of(&broker, 300);

        // No new process may remove the markers.
        broker.keep_stopped();
        injector.run(vec![Timed::new(0, Fault::GracefulStop { broker: 0, down_ms: 0 })]).await;
        let files = DiskCtl::current().files(key);
        let log = files.iter().find_map(|file| file.path.split_once("/t0-1/")).unwrap();
        let error = broker.exits().pop().unwrap().error;
        let findings = injector.fault_log().findings;
        // No injected fault explains the hang.
        assert!(error.is_some() || findings.is_empty(), "{findings:?}");
        (error, log.0.to_owned(), super::clean_shutdown::unmarked(&broker))
    })
}

#[test]
fn an_offline_log_does_not_prevent_a_clean_shutdown_of_other_directories() {
    let (error, failed, unmarked) = stopped_after(|key| fail_a_sync_of(key, "/t0-1/"));
    assert_eq!((error, unmarked), (None, vec![failed]));
}

#[test]
fn a_blocked_partition_does_not_prevent_the_markers_of_other_directories() {
    let (error, hung, unmarked) = stopped_after(|key| {
        let until = clock::now() + Duration::from_secs(1_000);
        for dir in ["/data/0", "/data/1"] {
            DiskCtl::current().stall(key, &format!("{dir}/t0-1/"), until);
        }
    });
    let error = error.expect("what hung while it was closed is no clean end");
    assert!(error.contains("partition t0-1: its disk did not respond"), "{error}");
    assert_eq!(unmarked, [hung]);
}
