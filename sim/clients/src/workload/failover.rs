//! The producers of the check `failover`. There is one per partition, and each measures how long it goes without an
//! acknowledgement.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::ProduceRequest;
use norn_env::seeded::Stream;
use norn_env::sync::Mutex;
use norn_env::{clock, task};
use tokio::sync::watch;

use super::errors::REQUEST_TIMED_OUT;
use super::requests;
use super::scenarios::common;
use crate::check::{Content, History};
use crate::client::{
    ACKS_ALL, BatchSpec, CallError, ClientOptions, Cluster, NO_AUTO_CREATE, ProduceResult, VersionChoice,
    encode_batch, produce_request,
};

pub const TOPIC: &str = "failover";
const PARTITIONS: u32 = 6;
pub const REPLICATION_FACTOR: i16 = 3;
/// The request timeout. A client loses this much time on each attempt at a suspended broker.
const REQUEST_TIMEOUT_MS: u64 = 1_000;
/// The request timeout of a patient client. It is long enough for the broker's REQUEST_TIMED_OUT to arrive first.
const PATIENT_TIMEOUT_MS: u64 = 2_000;
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The pause after an acknowledgement, multiplied by the partition index. Six producers at full speed would take a third of a
/// seed's run time.
const PAUSE_STEP: Duration = Duration::from_millis(25);
/// How long a client keeps reconnecting to an unreachable leader before it refreshes its metadata again. librdkafka behaves this
/// way, so a client that is told the former leader after a failure stalls for this long.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// A Metadata response that takes longer than this may have been correct when the broker sent it.
const PROMPT_RESPONSE: Duration = Duration::from_millis(5);
/// How long the producers continue after the loss of a broker.
const GOES_ON_FOR: Duration = Duration::from_millis(500);

/// The pause between a producer's records while a broker rejoins, and between checks whether it is back in sync.
const LOAD_PAUSE: Duration = Duration::from_millis(50);

/// The stage of the failover test, which the producers watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The topic is being created.
    Prepare,
    /// All brokers are running.
    Whole,
    /// One broker is lost.
    Lost,
}

/// Why a record has no acknowledgement.
enum Failure {
    /// The leader that the client knows accepts no connection.
    NobodyThere,
    /// The broker has answered REQUEST_TIMED_OUT, which real clients retry without asking who leads.
    TimedOut,
    /// The broker has answered with another error.
    Refused,
    Other,
}

impl From<CallError> for Failure {
    fn from(_: CallError) -> Self {
        Self::Other
    }
}

/// The longest time in which a partition had no acknowledgement, and that partition. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LongestGap(Arc<Mutex<(Duration, u32)>>);

impl LongestGap {
    /// Produces to each partition of a new topic until some time after [`Stage::Lost`]. Returns whether all producers finished.
    /// With `is_patient`, a client stays with a responsive broker until an error redirects it.
    pub async fn measure(
        self,
        seed: u64,
        bootstrap: Vec<SocketAddr>,
        stage: watch::Sender<Stage>,
        is_patient: bool,
    ) -> bool {
        let timeout_ms = if is_patient { PATIENT_TIMEOUT_MS } else { REQUEST_TIMEOUT_MS };
        let client = |number| client(seed, number, bootstrap.clone(), timeout_ms);
        create_topic(client(PARTITIONS), TOPIC, PARTITIONS as i32, REPLICATION_FACTOR).await;
        let start = |partition| {
            let producer =
                produce(client(partition), bootstrap.clone(), partition, stage.subscribe(), self.clone());
            task::spawn("producer", producer)
        };
        let producers: Vec<_> = (0..PARTITIONS).map(start).collect();
        stage.send_replace(Stage::Whole);

        let mut have_ended = true;
        for producer in producers {
            have_ended &= producer.await.is_ok();
        }
        have_ended
    }

    /// Returns the longest gap so far, which may still be growing, and the name of its partition.
    pub fn so_far(&self) -> (Duration, String) {
        let (gap, partition) = *self.0.lock();
        (gap, format!("{TOPIC}-{partition}"))
    }

    fn raise(&self, gap: Duration, partition: u32) {
        let mut longest = self.0.lock();
        *longest = (gap, partition).max(*longest);
    }
}

/// Returns once one of these brokers has acknowledged a change of the metadata.
pub async fn change_metadata(seed: u64, bootstrap: Vec<SocketAddr>) {
    create_topic(client(seed, PARTITIONS + 1, bootstrap, REQUEST_TIMEOUT_MS), "after-failover", 1, 1).await;
}

/// Produces to each partition until the lost broker has restarted, and a broker says that all replicas are in sync.
pub async fn load_until_in_sync(seed: u64, bootstrap: Vec<SocketAddr>, has_started: impl Fn() -> bool) {
    let client = |number| client(seed, PARTITIONS + 2 + number, bootstrap.clone(), REQUEST_TIMEOUT_MS);
    let mut producers = task::Tasks::new();
    for partition in 0..PARTITIONS {
        producers.spawn("producer", load(client(partition), bootstrap.clone(), partition));
    }
    let mut cluster = client(PARTITIONS);
    while !has_started() || is_in_sync(&mut cluster).await != Ok(true) {
        clock::sleep(LOAD_PAUSE).await;
    }
}

async fn load(mut cluster: Cluster, bootstrap: Vec<SocketAddr>, partition: u32) {
    for (counter, requested) in (0..).zip(bootstrap.iter().cycle()) {
        if produce_one(&mut cluster, *requested, partition as i32, counter).await.is_err() {
            cluster.forget(TOPIC);
        }
        clock::sleep(LOAD_PAUSE).await;
    }
}

async fn is_in_sync(cluster: &mut Cluster) -> Result<bool, CallError> {
    let connection = cluster.any().await;
    let (response, _) = cluster.call(&connection, 4, |_| common::metadata(TOPIC)).await?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let in_sync = partitions.filter(|partition| partition.isr_nodes.len() == partition.replica_nodes.len());
    Ok(in_sync.count() == PARTITIONS as usize)
}

fn client(seed: u64, number: u32, bootstrap: Vec<SocketAddr>, request_timeout_ms: u64) -> Cluster {
    let options = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms };
    let name = format!("failover-{number}");
    let rng = Stream::detached(seed, &name);
    // The run's history is already complete, so this client records to a separate one.
    Cluster::new(number, &name, bootstrap, &options, History::new(), rng)
}

async fn create_topic(mut cluster: Cluster, name: &str, partitions: i32, replication_factor: i16) {
    // With `flush.mode=async`, a partition may have to wait for the broker that lost power.
    let sync = common::config("flush.mode", Some("sync"));
    let topic =
        requests::topic(name, partitions).with_replication_factor(replication_factor).with_configs(sync);
    while !common::create(&mut cluster, topic.clone(), 5_000).await {
        cluster.hang_up();
        clock::sleep(RETRY_PAUSE).await;
    }
}

/// Produces one record after another until some time after the loss.
async fn produce(
    mut cluster: Cluster,
    bootstrap: Vec<SocketAddr>,
    partition: u32,
    mut stage: watch::Receiver<Stage>,
    longest: LongestGap,
) {
    // The first acknowledgement on a new topic must come in time too.
    let mut last_ack = clock::now();
    let mut lost_at = None;
    let mut requested_at = last_ack;
    let mut was_refused = false;
    for counter in 0.. {
        if lost_at.is_none() && *stage.borrow() == Stage::Lost {
            lost_at = Some(clock::now());
        }

        let sent = clock::now();
        // Unlike `Cluster::any`, this tries the next broker without a backoff after a refused connection.
        let requested = bootstrap[counter as usize % bootstrap.len()];
        if cluster.leader_of(TOPIC, partition as i32).is_none() {
            requested_at = sent;
        }

        let produced = produce_one(&mut cluster, requested, partition as i32, counter).await;
        // A broker that is shutting down rejects records before the other brokers know its successor, and exits once they do.
        let is_overtaken = was_refused && clock::now() > sent + PROMPT_RESPONSE;
        was_refused = matches!(produced, Err(Failure::Refused));
        longest.raise(clock::now() - last_ack, partition);
        match produced {
            Ok(()) => {
                if lost_at.is_some_and(|lost_at| sent >= lost_at + GOES_ON_FOR) {
                    break;
                }
                // The producer's own pause does not count as a gap. The broker's loss ends the pause, so that every producer sees
                // the loss at once.
                let was_lost = lost_at.is_some();
                let loss = async { stage.wait_for(|stage| !was_lost && *stage == Stage::Lost).await.is_ok() };
                let _ = clock::wait_until(clock::now() + PAUSE_STEP * partition, loss).await;
                last_ack = clock::now();
            }
            Err(Failure::NobodyThere) if is_overtaken => cluster.forget(TOPIC),
            // After the first failure, the producer asks for the leader at once.
            Err(Failure::NobodyThere) if requested_at >= last_ack && sent < requested_at + REFRESH_PAUSE => {}
            Err(Failure::TimedOut) => {}
            Err(_) => cluster.forget(TOPIC),
        }
        clock::sleep(RETRY_PAUSE).await;
    }
}

/// Sends one record to the partition's leader, with `acks=all`. If the leader is unknown, fetches metadata from the broker at
/// `requested`.
async fn produce_one(
    cluster: &mut Cluster,
    requested: SocketAddr,
    partition: i32,
    counter: u64,
) -> Result<(), Failure> {
    if cluster.leader_of(TOPIC, partition).is_none() {
        let connection = cluster.connect(requested).await?;
        cluster.refresh_from(&connection, TOPIC, NO_AUTO_CREATE).await?;
        let leader = cluster.leader_of(TOPIC, partition);
        tracing::debug!(target: "norn_sim::failover", partition, "asked" = %requested, ?leader, "learned the leader");
    }

    let leader = cluster.leader_of(TOPIC, partition).ok_or(CallError::Lost)?;
    let id = cluster.topic(TOPIC).map(|topic| topic.id).unwrap_or_default();
    let connection = cluster.broker(leader).await.map_err(|_| Failure::NobodyThere)?;
    let bytes = encode_batch(&BatchSpec::single(Content { client: cluster.client(), stream: 0, counter }));
    let version = cluster.version::<ProduceRequest>(&connection, 7)?;
    let request =
        produce_request(version, ACKS_ALL, REQUEST_TIMEOUT_MS as i32, (TOPIC, id), vec![(partition, bytes)]);
    let reply = connection.send_at(version, &request).await?.response(cluster.deadline()).await;
    let (response, _) = reply.inspect_err(|_| connection.close())?;
    match ProduceResult::all(&response).first() {
        Some(reply) if reply.error == 0 => Ok(()),
        Some(reply) if reply.error == REQUEST_TIMED_OUT => Err(Failure::TimedOut),
        _ => Err(Failure::Refused),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_keeps_its_partition() {
        let longest = LongestGap::default();
        for (seconds, partition) in [(1, 0), (3, 1), (2, 2)] {
            longest.raise(Duration::from_secs(seconds), partition);
        }
        assert_eq!(longest.so_far(), (Duration::from_secs(3), "failover-1".to_owned()));
    }
}
