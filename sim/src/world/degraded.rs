//! Measures the effect of one degraded node out of three: a peer that is dead, slow or unreachable, or a disk that is a hundred
//! times slower.
//!
//! The world is fixed and has little jitter, since these tests compare latencies. With much jitter a quorum of two is slower than the
//! faster two of three, whatever the brokers do.

use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::{Event, History};
use norn_clients::client::{Cluster, produce_request};
use norn_clients::workload::requests::{self, TOPIC};
use norn_env::clock::{self, Instant};
use norn_env::sim::net::NetConfig;
use norn_env::sim::{DiskCtl, NetCtl, Options, Stream, simulate, world};
use norn_protocol::batch::{BatchOptions, Record, build_batch};

use super::{BrokerHost, addresses, client_hosts, gauges, host_numbers};
use crate::tape::{Tape, broker_ip};

/// The defaults of `replica.lag.time.max.ms` and `log.dir.stall.timeout.ms`.
const LAG_TIME_MAX: Duration = Duration::from_secs(30);
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time from one request of a client to its next, and the clients that take turns in it.
const PERIOD_MS: u64 = 100;
const TURNS: u64 = 4;

/// Three brokers, with the indexes of the controller and of the two others.
struct World {
    brokers: Arc<Vec<BrokerHost>>,
    controller: usize,
    second: usize,
    third: usize,
}

/// When each request of a client was answered, and after how long.
struct ResponseTimes(Vec<(Instant, Duration)>);

impl ResponseTimes {
    fn p99(&self) -> Duration {
        let mut latencies: Vec<_> = self.0.iter().map(|(_, latency)| *latency).collect();
        latencies.sort();
        latencies[latencies.len() * 99 / 100]
    }

    fn longest(&self) -> Duration {
        self.0.iter().map(|(_, latency)| *latency).max().unwrap()
    }

    fn since(&self, at: Instant) -> ResponseTimes {
        ResponseTimes(self.0.iter().copied().filter(|(answered, _)| *answered >= at).collect())
    }
}

/// Runs a test on a client's host. The brokers have these settings beside the defaults.
fn in_world<F: Future<Output = ()> + Send + 'static>(
    settings: &'static [(&str, &str)],
    test: impl FnOnce(World) -> F + Send + 'static,
) {
    let latency = Duration::from_micros(250)..Duration::from_micros(350);
    let net = NetConfig { latency, spike_probability: 0.0, ..NetConfig::default() };
    simulate(1, Options { net, ..Options::default() }, move || async move {
        let brokers = Arc::new((0..3).map(|index| broker(index, settings)).collect::<Vec<_>>());
        clock::sleep(Duration::from_secs(3)).await;
        let controller = brokers.iter().position(|broker| broker.monitor().unwrap().is_controller()).unwrap();
        let world = World { brokers, controller, second: (controller + 1) % 3, third: (controller + 2) % 3 };
        client_hosts::on_host("client", host_numbers::SETUP, test(world)).await.unwrap();
    });
}

fn broker(index: usize, settings: &[(&str, &str)]) -> BrokerHost {
    let mut spec = Tape::idle(1).world.brokers.remove(0);
    let voters = "1@broker-1:5001,2@broker-2:5001,3@broker-3:5001".to_owned();
    let listeners = format!("PLAINTEXT://{}:9092", broker_ip(index));
    let own = [
        ("node.id", (index + 1).to_string()),
        ("listeners", listeners),
        ("controller.quorum.voters", voters),
    ];
    spec.config.extend(own.map(|(name, value)| (name.to_owned(), value)));
    spec.config.extend(settings.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    spec.disk.sync_us = 400..600;
    BrokerHost::build(index, spec).unwrap()
}

/// Clients take turns. Otherwise the p99 would measure how often their requests collide at a disk.
async fn await_turn(turn: u64) {
    let since_ms = (world().elapsed().as_millis() as u64 - turn * PERIOD_MS / TURNS) % PERIOD_MS;
    clock::sleep(Duration::from_millis(PERIOD_MS - since_ms)).await;
}

impl World {
    fn client(&self) -> Cluster {
        let controller = addresses([&self.brokers[self.controller]]);
        Cluster::unrecorded("client", &controller, 5_000, Stream::detached(1, "client"))
    }

    /// Creates a topic with one partition, which the first of these brokers leads.
    async fn create(&self, name: &str, replicas: &[usize]) {
        let ids: Vec<_> = replicas.iter().map(|index| *index as i32 + 1).collect();
        let topic = requests::assigned(name, &[&ids[..]]);
        let mut client = self.client();
        let request = |_| requests::create(topic).with_timeout_ms(5_000);
        let connection = client.any().await;
        assert_eq!(client.error_of(&connection, 2, request).await, Some(0));
        clock::sleep(Duration::from_secs(1)).await;
    }

    /// Produces records of this length one after the other, each until it is acknowledged.
    async fn produce(&self, turn: u64, topic: &str, acks: i16, len: usize, until: Instant) -> ResponseTimes {
        let record = Record { value: Some(vec![0; len].into()), ..Record::default() };
        let batch = build_batch(&[record], BatchOptions::default()).unwrap();
        let mut client = self.client();
        let mut responses = vec![];
        client.leader(topic, 0).await;
        while clock::now() < until {
            await_turn(turn).await;
            let sent = clock::now();
            loop {
                let (connection, id) = client.leader(topic, 0).await;
                let request =
                    |version| produce_request(version, acks, 2_000, (topic, id), vec![(0, batch.clone())]);
                if client.error_of(&connection, 7, request).await == Some(0) {
                    break;
                }
                assert!(clock::now() < until + LAG_TIME_MAX, "{topic} takes no records");
                client.forget(topic);
                client.pause().await;
            }
            responses.push((clock::now(), clock::now() - sent));
        }
        ResponseTimes(responses)
    }

    /// Changes a setting again and again. Each change is one Raft commit.
    async fn commit(&self, turn: u64, topic: &'static str, until: Instant) -> ResponseTimes {
        let mut client = self.client();
        let mut responses = vec![];
        let connection = client.any().await;
        while clock::now() < until {
            let value = (1_000_000_000 + responses.len()).to_string();
            let request = |_| requests::set((TOPIC, topic), "retention.ms", Some(&value));
            await_turn(turn).await;
            let sent = clock::now();
            assert_eq!(client.error_of(&connection, 0, request).await, Some(0));
            responses.push((clock::now(), clock::now() - sent));
        }
        ResponseTimes(responses)
    }

    /// Raft commits, records of a partition without the third broker, and records of one with it. A further producer does not wait for
    /// that broker, so that what it lacks piles up.
    async fn measure(&self) -> [ResponseTimes; 3] {
        let until = clock::now() + LAG_TIME_MAX + Duration::from_secs(10);
        let (commits, without, with, _, ()) = tokio::join!(
            self.commit(0, "without", until),
            self.produce(1, "without", -1, 100, until),
            self.produce(2, "with", -1, 100, until),
            self.produce(3, "bulk", 1, 50_000, until),
            self.check_bounds(until),
        );
        [commits, without, with]
    }

    async fn check_bounds(&self, until: Instant) {
        let history = History::new();
        let mut former_files = gauges::FormerFiles::default();
        while clock::now() < until {
            gauges::record(&Tape::idle(1).clients, &self.brokers, &history, &mut former_files);
            clock::sleep(Duration::from_secs(2)).await;
        }
        for event in history.with(|events| events.to_vec()) {
            assert!(!matches!(event, Event::Gauge { value, limit, .. } if value > limit), "{event:?}");
        }
    }
}

/// Compares a healthy cluster with one in which `inject` was applied to the third broker, and to each link from and to it.
fn costs_the_others_nothing(inject: fn(&BrokerHost, (u64, u64))) {
    in_world(&[], move |world| async move {
        let World { controller, second, third, .. } = world;
        world.create("without", &[controller, second]).await;
        world.create("with", &[second, controller, third]).await;
        world.create("bulk", &[controller, second, third]).await;
        let healthy = world.measure().await;
        let peer = &world.brokers[third];
        for other in [controller, second].map(|index| world.brokers[index].key) {
            inject(peer, (peer.key, other));
            inject(peer, (other, peer.key));
        }

        let degraded = world.measure().await;
        for (what, at) in [("Raft commits", 0), ("a partition without it", 1)] {
            let healthy = healthy[at].p99();
            let degraded = degraded[at].p99();
            println!("p99 of {what}: {degraded:?}, and {healthy:?} in a healthy cluster");
            assert!(degraded <= healthy.mul_f64(1.1));
        }
        println!("a partition with it waits for {:?}", degraded[2].longest());
        assert!(degraded[2].longest() <= LAG_TIME_MAX);
    });
}

#[test]
fn a_dead_peer_costs_the_others_nothing() {
    costs_the_others_nothing(|peer, _| peer.kill());
}

#[test]
fn a_peer_with_one_byte_per_second_costs_the_others_nothing() {
    costs_the_others_nothing(|_, (from, to)| NetCtl::current().throttle(from, to, 1));
}

#[test]
fn a_peer_behind_a_black_hole_costs_the_others_nothing() {
    costs_the_others_nothing(|_, (from, to)| NetCtl::current().cut(from, to));
}

/// The only disk of a partition's leader is a hundred times slower for a minute.
fn partitions_leave_a_slow_disk(is_controller: bool) {
    in_world(&[], move |world| async move {
        let slow = if is_controller { world.controller } else { world.third };
        world.create("led", &[slow, (slow + 1) % 3, (slow + 2) % 3]).await;
        world.create("followed", &[(slow + 1) % 3, (slow + 2) % 3, slow]).await;
        let world = &world;
        let measure = |seconds| {
            let until = clock::now() + Duration::from_secs(seconds);
            let produce = move |turn, topic| world.produce(turn, topic, -1, 100, until);
            async move { <[ResponseTimes; 2]>::from(tokio::join!(produce(0, "led"), produce(2, "followed"))) }
        };
        let healthy = measure(10).await;
        let host = &world.brokers[slow];
        DiskCtl::current().set_latency(host.key, host.spec.disk.latency(100));

        let moved = clock::now() + STALL_TIMEOUT + Duration::from_secs(1);
        for (healthy, degraded) in healthy.iter().zip(measure(60).await) {
            let healthy = healthy.longest();
            let later = degraded.since(moved).longest();
            println!("longest ack: {healthy:?} before, {:?} at first, {later:?} later", degraded.longest());
            assert!(degraded.longest() > healthy * 10 && later < healthy * 2);
        }
    });
}

#[test]
fn partitions_leave_the_slow_disk_of_a_broker() {
    partitions_leave_a_slow_disk(false);
}

#[test]
fn partitions_leave_the_slow_disk_of_the_controller() {
    partitions_leave_a_slow_disk(true);
}

#[test]
fn a_disk_may_be_as_slow_as_the_setting_permits() {
    in_world(&[("log.dir.slow.factor", "1000")], |world| async move {
        world.create("followed", &[world.controller, world.second, world.third]).await;
        let host = &world.brokers[world.third];
        let moved = clock::now() + STALL_TIMEOUT + Duration::from_secs(2);
        DiskCtl::current().set_latency(host.key, host.spec.disk.latency(100));
        let responses = world.produce(0, "followed", -1, 100, moved + Duration::from_secs(2)).await;
        assert!(responses.since(moved).longest() > Duration::from_millis(40));
    });
}

#[test]
fn a_controller_whose_disk_hangs_turns_clients_away_until_it_responds() {
    in_world(&[("metadata.log.stall.timeout.ms", "3000")], |world| async move {
        let World { controller, second, third, .. } = world;
        world.create("led", &[controller, second, third]).await;
        let host = &world.brokers[controller];
        let mut client = world.client();
        let connection = client.any().await;
        let ends = clock::now() + Duration::from_secs(60);
        DiskCtl::current().stall(host.key, "", ends);
        let responses = world.produce(0, "led", -1, 100, clock::now() + 3 * STALL_TIMEOUT).await;
        assert!(
            responses.longest() < STALL_TIMEOUT + Duration::from_secs(3 + 3),
            "{:?}",
            responses.longest()
        );
        assert!(!connection.is_open() && client.random().await.is_err());
        assert!(host.monitor().unwrap().health().unwrap_err().contains("clients are rejected"));
        clock::sleep_until(ends + Duration::from_secs(1)).await;
        assert!(client.random().await.is_ok());
    });
}

/// The partition's resignation is the first write of the metadata log that hangs.
#[test]
fn a_leader_whose_only_disk_hangs_turns_clients_away_soon_after_it_resigns() {
    in_world(&[], |world| async move {
        let World { controller, second, third, .. } = world;
        world.create("led", &[controller, second, third]).await;
        let connection = world.client().any().await;
        let began = clock::now();
        DiskCtl::current().stall(world.brokers[controller].key, "", began + Duration::from_secs(60));
        let is_open_after = |seconds| {
            let connection = &connection;
            async move {
                clock::sleep_until(began + Duration::from_secs(seconds)).await;
                connection.is_open()
            }
        };
        let produced = world.produce(0, "led", -1, 100, began + STALL_TIMEOUT);
        let (_, before, after) = tokio::join!(produced, is_open_after(9), is_open_after(12));
        assert!(before && !after, "{before} {after}");
    });
}
