//! A client whose passwords and permissions change. It logs in at one broker after another, and records what each broker permits.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::FetchRequest;
use uuid::Uuid;

use super::questions::{Ask, LIMITS};
use super::realm::{CLUSTER_NAME, CONFIGURED_GUEST, GUEST_NAMES, GUEST_TOPICS, Realm, STORED_GUESTS, Token};
use crate::check::{AccessEvent, LoginCredentials, Question, Resource, Span};
use crate::client::sasl::{Framing, Login, Mechanism};
use crate::client::{CallError, Cluster, Connection, FetchFrom, FetchLimits, Fetcher, NO_AUTO_CREATE};
use crate::workload::actor::Actor;

/// The first version of Fetch with sessions.
const SESSIONS: i16 = 7;

/// One connection that has logged in.
struct Visit<'a> {
    realm: &'a Realm,
    cluster: Cluster,
    connection: Arc<Connection>,
    user: String,
    is_stored: bool,
}

/// Runs until the faults end.
pub async fn run(actor: &mut Actor, realm: &Realm) {
    while actor.goes_on().await {
        let topic = *actor.cluster.rng().pick(&GUEST_TOPICS);
        // A guest may lack the permission to look up leaders, so the actor's own login does that.
        let _ = actor.cluster.refresh(topic, NO_AUTO_CREATE).await;
        let rng = actor.cluster.rng().clone();
        let leader = actor.cluster.leader_of(topic, 0).filter(|_| rng.chance(0.5));
        let any = || rng.below(actor.cluster.bootstrap().len() as u64) as usize;
        let broker = leader.map_or_else(any, |node| node as usize - 1);
        if let Some(mut visit) = Visit::begin(&actor.cluster, realm, broker).await {
            // A few connections outlive their session or their user.
            let steps = *rng.pick(&[3, 6, 6, 10, 20, 70]);
            for _ in 0..steps {
                if visit.step(actor).await.is_none() {
                    break;
                }
            }
        }
        actor.think().await;
    }
}

/// A login that may or may not be valid at this moment.
fn draw_login(own: &Cluster, realm: &Realm) -> (Login, LoginCredentials) {
    let rng = own.rng();
    let framing = *rng.pick(&Framing::ALL);
    match rng.below(10) {
        0..2 => (
            realm.login(CONFIGURED_GUEST, Mechanism::Plain, framing),
            LoginCredentials::Valid(CONFIGURED_GUEST.to_owned()),
        ),
        2..5 => {
            let newest = realm.plan.provider.newest_key(realm.history.now());
            let key = if rng.chance(0.6) { newest } else { rng.below(newest as u64 + 1) as usize };
            (
                realm.login_with(&Token::lasting(CONFIGURED_GUEST, key), framing),
                LoginCredentials::Token { key },
            )
        }
        _ => {
            let (user, scram) = *rng.pick(&STORED_GUESTS);
            let password = rng.below(2);
            // With PLAIN the broker derives the key, which takes time.
            let login = realm.login(user, if rng.chance(0.15) { Mechanism::Plain } else { scram }, framing);
            let secret = Realm::password(user, password);
            (Login { secret, ..login }, LoginCredentials::Stored { user: user.to_owned(), password })
        }
    }
}

impl<'a> Visit<'a> {
    /// Logs in at the broker with this index, and records the outcome.
    async fn begin(own: &Cluster, realm: &'a Realm, broker: usize) -> Option<Self> {
        let (login, credentials) = draw_login(own, realm);
        let user = login.user.clone();
        let is_stored = matches!(credentials, LoginCredentials::Stored { .. });
        let mut cluster = own.logged_in_as(login, realm.history.clone());
        let sent = realm.history.now();
        let connected = cluster.connect(*own.bootstrap().get(broker)?).await;
        if matches!(connected, Ok(_) | Err(CallError::LoginRefused(_))) {
            let client = own.client();
            let is_accepted = connected.is_ok();
            let span = realm.history.since(sent);
            realm.record(AccessEvent::Login { client, broker, credentials, is_accepted, span });
        }
        Some(Self { realm, cluster, connection: connected.ok()?, user, is_stored })
    }

    /// Sends a request that needs a permission. Returns `None` once the connection is lost or the client must stop.
    async fn step(&mut self, actor: &mut Actor) -> Option<()> {
        let rng = self.cluster.rng().clone();
        if rng.chance(0.06) {
            return self.follow(actor).await;
        }
        let ask = *rng.pick(&Ask::ALL);
        let name = if ask.needs().1 == Resource::Cluster { CLUSTER_NAME } else { *rng.pick(&GUEST_NAMES) };
        let sent = self.realm.history.now();
        let code = ask.send(&mut self.cluster, &self.connection, name, topic_id(actor, name)).await?;
        self.record(ask, name, code, false, self.realm.history.since(sent));
        actor.think().await;
        if !actor.is_active() {
            return None;
        }
        Some(())
    }

    /// Reads the topics in a fetch session, whose later requests do not name them.
    async fn follow(&mut self, actor: &mut Actor) -> Option<()> {
        let rng = self.cluster.rng().clone();
        let version = self.cluster.version::<FetchRequest>(&self.connection, SESSIONS).ok()?;
        let from = |topic: &str| FetchFrom { topic_id: topic_id(actor, topic), offset: 0, leader_epoch: -1 };
        let known = GUEST_TOPICS.into_iter().filter(|topic| !from(topic).topic_id.is_nil());
        let mut want: BTreeMap<_, _> = known.map(|topic| ((topic.to_owned(), 0), from(topic))).collect();
        let mut fetcher = Fetcher::with_sessions(version);
        let skips_to_end = rng.chance(0.5);
        for _ in 0..rng.range(4..20) {
            let request = fetcher.request(&want, FetchLimits { max_wait_ms: 400, ..LIMITS });
            let (response, span) = self.cluster.call_at(&self.connection, version, &request).await.ok()?;
            let is_in_session = request.session_epoch > 0 && response.error_code == 0;
            let parts = fetcher.take(response).ok()?;
            for ((topic, _), from) in &mut want {
                let part = parts.iter().find(|part| part.topic == *topic);
                // An incremental response omits a partition that has neither changes nor an error.
                if let Some(code) = part.map(|part| part.error).or(is_in_session.then_some(0)) {
                    self.record(Ask::Fetch(-1), topic, code, is_in_session, span);
                }
                if let Some(part) = part.filter(|part| part.error == 0 && skips_to_end) {
                    from.offset = part.high_watermark;
                }
            }
            actor.think().await;
            if !actor.is_active() {
                return None;
            }
        }
        Some(())
    }

    fn record(&self, ask: Ask, name: &str, code: i16, is_in_session: bool, span: Span) {
        let client = self.cluster.client();
        let broker = self.connection.broker();
        let user = self.user.clone();
        if self.is_stored {
            self.realm.record(AccessEvent::UserServed { client, broker, user: user.clone(), span });
        }

        let Some(is_allowed) = ask.is_allowed(code) else { return };
        let (operation, resource) = ask.needs();
        let host = (self.realm.host_of)(client as usize).to_string();
        let question = Question { user, host, operation, resource, name: name.to_owned() };
        let what = format!("{ask:?}");
        let decided =
            AccessEvent::Decided { client, broker, what, question, is_allowed, is_in_session, span };
        self.realm.record(decided);
    }
}

/// The topic's id; nil if the topic is unknown.
fn topic_id(actor: &Actor, name: &str) -> Uuid {
    actor.cluster.topic(name).map(|topic| topic.id).unwrap_or_default()
}
