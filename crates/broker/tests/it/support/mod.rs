//! Starts a broker in this process, and connects clients to it.

pub mod old_client;

use std::{
    collections::VecDeque,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::{
    messages::{
        CreateTopicsRequest, FetchRequest, MetadataRequest, ProduceRequest, ProduceResponse,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Request, StrBytes},
};
use norn_broker::{Monitor, StartStep};
use norn_config::{Config, Layer, Source};
use norn_env::{
    clock,
    net::{ReadHalf, Stream, WriteHalf},
    task::{self, Handle, ShutdownTrigger},
};
use norn_node::error::BrokerError;
use norn_protocol::{
    ErrorCode,
    batch::{BatchOptions, Record, build_batch},
    client::{decode_response, encode_request, topic_name},
};
use tokio::sync::watch;
use uuid::Uuid;

/// How long a test waits for something that usually takes milliseconds, since the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// A setting for brokers with many partitions. By default, each would take three eighths of the descriptors that all tests share.
pub const FEW_OPEN_FILES: (&str, &str) = ("internal.log.dir.open.files.max", "64");

/// Runs a test with an empty directory, which outlasts the tasks of its brokers.
pub fn run<F: Future<Output = ()>>(test: impl FnOnce(PathBuf) -> F + Send + 'static) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    norn_env::testing::run(move || test(path));
}

/// As [`run`], for a test that reads or breaks the real disk.
pub fn run_on_real_disk<F: Future<Output = ()>>(test: impl FnOnce(PathBuf) -> F + Send + 'static) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    norn_env::testing::run_on_real_disk(move || test(path));
}

pub fn str_bytes(from: &str) -> StrBytes {
    StrBytes::from_string(from.to_owned())
}

/// Returns the configuration of a broker with its data in `dir`. `settings` override the defaults for tests.
pub fn config(dir: &Path, settings: &[(&str, &str)]) -> Config {
    let base = [
        ("listeners", "PLAINTEXT://127.0.0.1:0"),
        ("log.dirs", dir.to_str().unwrap()),
        ("group.initial.rebalance.delay.ms", "0"),
        ("group.min.session.timeout.ms", "100"),
        ("offsets.topic.num.partitions", "2"),
        ("transaction.state.log.num.partitions", "2"),
        ("share.coordinator.state.topic.num.partitions", "2"),
        ("leader.imbalance.check.interval.seconds", "300"),
        ("internal.journal.file.bytes", "1048576"),
        ("internal.reserve.bytes", "65536"),
    ];
    let layer = |(key, value): &(&str, &str)| Layer::new(Source::Flag { arg: String::new() }, *key, *value);
    let (config, _) = Config::from_layers(base.iter().chain(settings).map(layer).collect()).unwrap();
    config
}

/// A broker that runs in this process.
pub struct Node {
    pub addr: SocketAddr,
    pub monitor: Monitor,
    stop: ShutdownTrigger,
    running: Handle<Result<(), BrokerError>>,
}

impl Node {
    /// Starts a broker with its data in `dir`. `settings` override the defaults for tests.
    pub async fn start(dir: &Path, settings: &[(&str, &str)]) -> Node {
        Node::start_from(config(dir, settings), Default::default()).await
    }

    /// Starts a broker that reports its startup steps to `progress`.
    pub async fn start_from(config: Config, progress: watch::Sender<StartStep>) -> Node {
        let (stop, shutdown) = task::shutdown();
        let broker = norn_broker::start(config, shutdown, progress).await.unwrap();
        let addr = broker.listeners()[0].1;
        let monitor = broker.monitor();
        Node { addr, monitor, stop, running: task::spawn("broker", broker.run()) }
    }

    pub async fn connect(&self) -> Client {
        Client::connect(self.addr).await
    }

    /// The value of a metric. `name` includes its labels.
    pub fn metric(&self, name: &str) -> Option<i64> {
        let text = self.monitor.metrics();
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Shuts the broker down. Panics if the shutdown is not clean.
    pub async fn stop(self) {
        self.stop.signal();
        clock::timeout_at(clock::now() + TIMEOUT, self.running).await.unwrap().unwrap().unwrap();
    }
}

pub struct Client {
    rd: ReadHalf,
    wr: WriteHalf,
    buf: BytesMut,
    correlation: i32,
}

impl Client {
    pub async fn connect(addr: SocketAddr) -> Client {
        let stream = Stream::connect(addr, clock::now() + TIMEOUT).await.unwrap();
        let (rd, wr) = stream.split();
        Client { rd, wr, buf: BytesMut::new(), correlation: 0 }
    }

    /// Sends a request without waiting for the response.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.correlation += 1;
        let bytes = encode_request(self.correlation, version, Some("test"), request).unwrap();
        self.send_bytes(bytes).await;
    }

    pub async fn send_bytes(&mut self, bytes: Bytes) {
        self.wr.write_all(&mut VecDeque::from([bytes])).await.unwrap();
    }

    /// The next frame. `None` if the broker has closed the connection.
    pub async fn receive_frame(&mut self) -> Option<Bytes> {
        loop {
            if let Some(size) = self.buf.first_chunk::<4>().map(|size| i32::from_be_bytes(*size) as usize)
                && self.buf.len() >= 4 + size
            {
                self.buf.advance(4);
                return Some(self.buf.split_to(size).freeze());
            }
            self.buf.reserve(64 * 1024);
            let read = clock::timeout_at(clock::now() + TIMEOUT, self.rd.read_buf(&mut self.buf)).await;
            match read.expect("the broker responds or closes the connection") {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    pub async fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response, String> {
        let frame = self.receive_frame().await.ok_or("the connection was closed")?;
        decode_response::<R>(version, frame).map(|(_, body)| body).map_err(|error| error.to_string())
    }

    /// Sends a request and waits for its response. The broker may close the connection at any time.
    pub async fn ask_or_be_closed<R: Request>(
        mut self,
        version: i16,
        request: R,
    ) -> Result<R::Response, String> {
        let bytes = encode_request(1, version, Some("test"), &request).unwrap();
        self.wr.write_all(&mut VecDeque::from([bytes])).await.map_err(|error| error.to_string())?;
        self.receive::<R>(version).await
    }

    /// Sends a request and waits for its response, which must decode in the same version.
    pub async fn try_ask<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response, String> {
        self.send(version, request).await;
        self.receive::<R>(version).await
    }

    pub async fn ask<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        match self.try_ask(version, request).await {
            Ok(response) => response,
            Err(error) => panic!("api {} version {version}: {error}", R::KEY),
        }
    }

    /// Repeats a request of a transactional producer while its error is temporary.
    pub async fn ask_patiently<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> (Option<ErrorCode>, R::Response) {
        const TEMPORARY: [ErrorCode; 5] = [
            ErrorCode::CoordinatorLoadInProgress,
            ErrorCode::CoordinatorNotAvailable,
            ErrorCode::NotCoordinator,
            ErrorCode::ConcurrentTransactions,
            ErrorCode::NotEnoughReplicas,
        ];
        let deadline = clock::now() + TIMEOUT;
        loop {
            let response = self.ask(version, request).await;
            let error = ErrorCode::try_from_code(code(&response));
            if error.is_none_or(|error| !TEMPORARY.contains(&error)) {
                return (error, response);
            }
            assert!(clock::now() < deadline, "{error:?} does not end");
            clock::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Creates a topic, and returns its id.
    pub async fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Uuid {
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response = self.ask(7, &request).await;
        assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
        response.topics[0].topic_id
    }

    /// Produces one batch with `acks=all`.
    pub async fn produce(&mut self, topic: &str, partition: i32, records: Bytes) -> ProduceResponse {
        self.ask(12, &produce_request(topic, partition, -1, records)).await
    }

    /// Requests the metadata of one topic, without creating it.
    pub async fn metadata(&mut self, topic: &str) -> kafka_protocol::messages::MetadataResponse {
        use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request =
            MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        self.ask(12, &request).await
    }
}

/// A batch with one record for each value. The keys are equal to the values.
pub fn batch(values: &[&str]) -> Bytes {
    batch_with(values, BatchOptions::default())
}

/// The same with other options, such as those of an idempotent producer.
pub fn batch_with(values: &[&str], options: BatchOptions) -> Bytes {
    let records: Vec<Record> = values
        .iter()
        .map(|value| Record {
            timestamp: clock::wall_ms(),
            key: Some(Bytes::from((*value).to_owned())),
            value: Some(Bytes::from((*value).to_owned())),
            ..Record::default()
        })
        .collect();
    build_batch(&records, options).unwrap()
}

pub fn produce_request(topic: &str, partition: i32, acks: i16, records: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(records));
    let topic = TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(acks).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

/// A Fetch request for partition 0, in version 12.
pub fn fetch_request(topic: &str, offset: i64, wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_topics(vec![topic])
}
