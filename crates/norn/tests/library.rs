//! Programs as a user of release `d347db8` wrote them. A change that makes this file fail to compile breaks those programs.

#![cfg(not(madsim))]

use std::net::SocketAddr;
use std::path::Path;

use norn::client::{Client, ClientError};
use norn::topic::NewTopic;
use norn::{cluster, group, topic};
use norn_broker::config::{Config, Layer, Source};
use norn_broker::{Broker, BrokerError, Monitor};
use norn_env::task::{self, Handle, ShutdownTrigger};

/// A broker in this process.
struct Embedded {
    address: SocketAddr,
    monitor: Monitor,
    stop: ShutdownTrigger,
    running: Handle<Result<(), BrokerError>>,
}

impl Embedded {
    async fn start(dir: &Path) -> Embedded {
        let settings = [
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
            ("log.dirs", dir.to_str().unwrap()),
            ("offsets.topic.num.partitions", "1"),
            ("internal.journal.file.bytes", "1048576"),
            ("internal.reserve.bytes", "65536"),
        ];
        let layers = settings.map(|(key, value)| Layer::new(Source::Flag { arg: String::new() }, key, value));
        let (config, _) = Config::from_layers(layers.into()).unwrap();
        let (stop, shutdown) = task::shutdown();
        let broker: Broker = norn_broker::start(config, shutdown, Default::default()).await.unwrap();
        let address = broker.listeners()[0].1;
        let monitor = broker.monitor();
        Embedded { address, monitor, stop, running: task::spawn("broker", broker.run()) }
    }

    /// This is the only call that differs: release `44a976b9` added the settings, and one function cannot have both signatures.
    async fn connect(&self) -> Client {
        Client::connect(&self.address.to_string(), Default::default()).await.unwrap()
    }

    async fn stop(self) {
        self.stop.signal();
        self.running.await.unwrap().unwrap();
    }
}

fn orders() -> NewTopic {
    let configs = vec![("retention.ms".to_owned(), "3600000".to_owned())];
    NewTopic { name: "orders".to_owned(), partitions: Some(3), replication_factor: None, configs }
}

#[test]
fn an_embedded_broker_reports_its_state_and_keeps_its_topics() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_owned();
    norn_env::testing::run(move || async move {
        let broker = Embedded::start(&dir).await;
        topic::create(&mut broker.connect().await, &orders(), false).await.unwrap();
        assert!(broker.monitor.is_controller());
        assert_eq!(broker.monitor.health(), Ok(()));
        assert!(broker.monitor.metrics().contains("norn_"));
        broker.stop().await;

        let broker = Embedded::start(&dir).await;
        assert_eq!(topic::list(&mut broker.connect().await, false).await.unwrap(), "orders\n");
        broker.stop().await;
    });
}

#[test]
fn the_commands_are_functions() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_owned();
    norn_env::testing::run(move || async move {
        let broker = Embedded::start(&dir).await;
        let client = &mut broker.connect().await;
        let names = ["orders".to_owned()];

        assert!(topic::create(client, &orders(), false).await.unwrap().starts_with("created topic orders"));
        assert!(matches!(topic::create(client, &orders(), false).await, Err(ClientError::Rejected { .. })));
        assert_eq!(topic::create(client, &orders(), true).await.unwrap(), "topic orders already exists\n");
        let described = topic::describe(client, &names).await.unwrap();
        assert!(described.contains("3 partitions") && described.contains("retention.ms"), "{described}");

        assert!(cluster::describe(client).await.unwrap().contains(&broker.address.to_string()));
        assert!(cluster::health(client).await.unwrap().starts_with("healthy: 1 broker, 3 partitions"));

        assert!(!group::list(client).await.unwrap().contains("billing"));
        let unknown: ClientError = group::describe(client, &["billing".to_owned()]).await.unwrap_err();
        assert!(unknown.to_string().contains("billing"), "{unknown}");

        assert_eq!(topic::delete(client, &names, false).await.unwrap(), "deleted topic orders\n");
        assert_eq!(topic::delete(client, &names, true).await.unwrap(), "topic orders does not exist\n");
        assert_eq!(topic::list(client, false).await.unwrap(), "");
        broker.stop().await;
    });
}
