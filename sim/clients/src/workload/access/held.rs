//! Changes a security rule while a broker is delaying a request under the old rule. Each change goes through that broker, which
//! has therefore applied it when it acknowledges it. Each function returns `None` if a step fails.

use std::time::Duration;

use kafka_protocol::messages::{FetchRequest, MetadataRequest};
use norn_env::clock;
use uuid::Uuid;

use super::questions::{LIMITS, unique_content};
use super::realm::{GUEST_TOPICS, Realm, STORED_GUESTS, THROTTLED_USER};
use super::successor::{CLOSED_WITHIN, set_password};
use super::{changes, throttled};
use crate::check::{AccessEvent, Event, History, Quota, Route, Rule, Subject};
use crate::client::sasl::{Framing, Mechanism};
use crate::client::{
    ACKS_ALL, BatchSpec, Cluster, Connection, FetchLimits, NO_AUTO_CREATE, ProduceResult, encode_batch,
    produce_request,
};
use crate::workload::requests::{self, TIMEOUT_MS};

/// The time in which a request usually reaches its broker.
const ARRIVES_WITHIN: Duration = Duration::from_millis(100);
const POLL_MS: i32 = 4_000;
/// A batch of this size throttles its connection for about five seconds at `LOW_RATE`, which is in thousandths of a byte per
/// second.
const DEBT_BYTES: usize = 6_000;
const LOW_RATE: u64 = 1_000_000;

/// Deletes a guest user while its Fetch is waiting. The guest must not learn of a record that is written afterwards.
pub async fn revoke_during_poll(realm: &Realm, cluster: &mut Cluster) -> Option<()> {
    let topic = *cluster.rng().pick(&GUEST_TOPICS);
    let (user, mechanism) = *cluster.rng().pick(&STORED_GUESTS);
    let _ = cluster.refresh(topic, NO_AUTO_CREATE).await;
    let topic_id = cluster.topic(topic)?.id;
    let broker = usize::try_from(cluster.leader_of(topic, 0)? - 1).ok()?;
    let addr = *cluster.bootstrap().get(broker)?;
    let admin = cluster.connect(addr).await.ok()?;
    set_password(realm, cluster, &admin, user, Some(0)).await?;

    let mut guest = cluster.logged_in_as(realm.login(user, mechanism, Framing::Requests(2)), History::new());
    let connection = guest.connect(addr).await.ok()?;
    let version = guest.version::<FetchRequest>(&connection, 4).ok()?;
    let offset = produce(realm, cluster, &admin, (topic, topic_id), 0).await? + 1;
    let limits = FetchLimits { max_wait_ms: POLL_MS, ..LIMITS };
    let request = requests::fetch(version, (topic, 0), topic_id, offset, limits);
    let poll = connection.send_at(version, &request).await.ok()?;
    clock::sleep(ARRIVES_WITHIN).await;

    set_password(realm, cluster, &admin, user, None).await?;
    let session_end = Some(realm.history.now());
    set_password(realm, cluster, &admin, user, Some(0)).await?;
    clock::sleep(CLOSED_WITHIN).await;

    let sent = realm.history.now();
    let news = produce(realm, cluster, &admin, (topic, topic_id), 0).await?;
    let (response, _) = poll.response(guest.deadline()).await.ok()?;
    if response.responses.first()?.partitions.first()?.high_watermark > news {
        let client = cluster.client();
        realm.record(AccessEvent::Served { client, broker, session_end, span: realm.history.since(sent) });
    }
    Some(())
}

/// Raises or removes the quota of a throttled connection. The connection's next request may be delayed only until that change.
pub async fn lift_during_pause(
    realm: &Realm,
    cluster: &mut Cluster,
    leader: &Connection,
    topic_id: Uuid,
) -> Option<()> {
    let rule = Rule::Quota(Quota::Produce);
    // A new rate starts with a new, empty token bucket.
    let low = LOW_RATE + 1_000 * cluster.rng().below(100);
    if !changes::make(realm, cluster, leader, rule.clone(), Some(low)).await {
        return None;
    }

    let login = realm.login(THROTTLED_USER, Mechanism::Plain, Framing::Requests(2));
    let mut debtor = cluster.logged_in_as(login, History::new());
    let connection = debtor.connect(*cluster.bootstrap().get(leader.broker())?).await.ok()?;
    produce(realm, &mut debtor, &connection, (throttled::TOPIC, topic_id), DEBT_BYTES).await?;

    let sent = realm.history.now();
    let request = MetadataRequest::default().with_topics(Some(vec![]));
    let paused = connection.send_at(1, &request).await.ok()?;
    clock::sleep(ARRIVES_WITHIN).await;
    let lifted = cluster.rng().chance(0.5).then_some(low * 10);
    if !changes::make(realm, cluster, leader, rule, lifted).await {
        return None;
    }

    let allowed = realm.history.now() - sent;
    paused.response(debtor.deadline()).await.ok()?;
    realm.history.record(Event::Late {
        client: cluster.client(),
        what: "a request whose quota was lifted".to_owned(),
        allowed,
        span: realm.history.since(sent),
        bytes: 0,
        route: Route::new(Some(leader.broker()), Subject::Metadata),
    });
    Some(())
}

/// Writes one record, and returns its offset.
async fn produce(
    realm: &Realm,
    cluster: &mut Cluster,
    leader: &Connection,
    topic: (&str, Uuid),
    padding: usize,
) -> Option<i64> {
    let record = BatchSpec::single(unique_content(cluster.client(), &realm.history));
    let batch = encode_batch(&BatchSpec { padding, ..record });
    let request = |version| produce_request(version, ACKS_ALL, TIMEOUT_MS, topic, vec![(0, batch)]);
    let (response, _) = cluster.call(leader, 3, request).await.ok()?;
    let reply = ProduceResult::all(&response).pop()?;
    (reply.error == 0).then_some(reply.base_offset)
}
