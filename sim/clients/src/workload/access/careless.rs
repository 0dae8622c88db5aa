//! A misbehaving client whose mistakes a broker must catch: requests without a login, wrong credentials, logins that are too
//! large or too slow, and sessions that it does not renew. It records everything that a broker accepts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, MetadataRequest};
use norn_env::clock;
use norn_env::seeded::Stream;
use norn_env::task::Tasks;

use super::realm::{CONFIGURED_GUEST, FIRST_USER, Flaw, GUEST_TOPICS, Realm, TOOLS_USER, Token};
use crate::check::{AccessEvent, Event, LoginCredentials};
use crate::client::sasl::{Exchange, Framing, Login, Mechanism, Nonce};
use crate::client::{Access, BareConnection, CallError, topic_name};
use crate::workload::actor::Actor;

/// The most concurrent attempts. Some last as long as a session.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_LASTS_MAX: Duration = Duration::from_secs(35);
/// A broker gives a connection 10 s for its login.
const LOGIN_WITHIN: Duration = Duration::from_secs(11);
/// The pause between two requests of a session that is about to end.
const POLL_INTERVAL: Duration = Duration::from_millis(900);
/// The threshold between clock drift and a clock jump during one attempt.
const DRIFT_MS: i64 = 300;
/// The last version of Fetch that names its topics.
const FETCH_BY_NAME: i16 = 12;
const SCRAMS: [Mechanism; 2] = [Mechanism::ScramSha256, Mechanism::ScramSha512];
const FLAWS: [Flaw; 5] =
    [Flaw::OtherAudience, Flaw::OtherIssuer, Flaw::WrongSignature, Flaw::Unsigned, Flaw::UnknownKey];

/// One connection to the broker with this index.
struct Attempt {
    realm: Arc<Realm>,
    rng: Stream,
    client: u32,
    broker: usize,
    addr: SocketAddr,
    connection: BareConnection,
    /// When the client began to connect.
    began: Duration,
}

/// Runs until the faults end.
pub async fn run(actor: &mut Actor, realm: Arc<Realm>) {
    let mut attempts = Tasks::new();
    while actor.goes_on().await {
        let rng = actor.cluster.rng().clone();
        let client = actor.cluster.client();
        let broker = rng.below(actor.cluster.bootstrap().len() as u64) as usize;
        if attempts.len() < ATTEMPTS_MAX {
            let addr = actor.cluster.bootstrap()[broker];
            attempts.spawn("attempt", attempt(realm.clone(), rng, client, broker, addr));
        }
        actor.think().await;
        // Reaps the attempts that have ended, without waiting for the others.
        loop {
            let joined = clock::timeout_at(clock::now(), attempts.join_next()).await;
            if !matches!(joined, Ok(Some(_))) {
                break;
            }
        }
    }
}

async fn attempt(realm: Arc<Realm>, rng: Stream, client: u32, broker: usize, addr: SocketAddr) -> Option<()> {
    let began = realm.history.now();
    let deadline = clock::now() + ATTEMPT_LASTS_MAX;
    let connection = BareConnection::new(Access::of(addr).connect(deadline).await.ok()?);
    let attempt = Attempt { realm, rng, client, broker, addr, connection, began };
    clock::timeout_at(deadline, attempt.make()).await.ok()?
}

impl Attempt {
    async fn make(mut self) -> Option<()> {
        if self.rng.chance(0.5) {
            self.connection.call(0, ApiVersionsRequest::default()).await.ok()?;
        }
        match self.rng.below(22) {
            0..3 => self.skip_login().await,
            3..9 => self.show_wrong_credentials().await,
            9..11 => self.change_nonce().await,
            11 => self.change_user().await,
            12..14 => self.send_large_token().await,
            14 => self.delay_login().await,
            15 => self.outstay_session().await,
            16 => self.change_mechanism().await,
            17 => self.continue_foreign_session().await,
            _ => self.outstay_token().await,
        }
    }

    fn framing(&self) -> Framing {
        *self.rng.pick(&Framing::ALL)
    }

    fn plain(&self, user: &str, framing: Framing) -> Login {
        self.realm.login(user, Mechanism::Plain, framing)
    }

    /// Logs in and records the outcome. Returns whether the broker accepted the login, or `None` without a response.
    async fn log_in(&mut self, login: Login, credentials: LoginCredentials) -> Option<bool> {
        let is_accepted = match self.connection.log_in(login).await {
            Ok(_) => true,
            Err(CallError::LoginRefused(_)) => false,
            Err(_) => return None,
        };
        self.record_login(credentials, is_accepted);
        Some(is_accepted)
    }

    fn record_login(&self, credentials: LoginCredentials, is_accepted: bool) {
        let Self { client, broker, began, .. } = *self;
        let span = self.realm.history.since(began);
        self.realm.record(AccessEvent::Login { client, broker, credentials, is_accepted, span });
    }

    /// Sends a request that needs a session, and records its response.
    async fn ask(&mut self, session_end: Option<Duration>) -> Option<()> {
        let sent = self.realm.history.now();
        self.connection.call(1, MetadataRequest::default().with_topics(Some(vec![]))).await.ok()?;
        let client = self.client;
        let broker = self.broker;
        let span = self.realm.history.since(sent);
        self.realm.record(AccessEvent::Served { client, broker, session_end, span });
        Some(())
    }

    /// Sends a request without a complete login: before the handshake, after it, or after the first SCRAM message.
    async fn skip_login(&mut self) -> Option<()> {
        let mut exchange =
            Exchange::new(self.realm.login(FIRST_USER, *self.rng.pick(&SCRAMS), self.framing()));
        for _ in 0..self.rng.below(3) {
            self.connection.step(&mut exchange).await.ok()?;
        }
        self.ask(None).await
    }

    async fn show_wrong_credentials(&mut self) -> Option<()> {
        let framing = self.framing();
        let flaw = *self.rng.pick(&FLAWS);
        let mechanism = if self.rng.chance(0.3) { Mechanism::Plain } else { *self.rng.pick(&SCRAMS) };
        let user = *self.rng.pick(&[FIRST_USER, TOOLS_USER, "nobody"]);
        let (login, what) = if self.rng.chance(0.5) {
            let token = Token { flaw: Some(flaw), ..Token::lasting(TOOLS_USER, 0) };
            (self.realm.login_with(&token, framing), format!("a token with the flaw {flaw:?}"))
        } else {
            let login =
                Login { secret: Realm::password(user, 1), ..self.realm.login(user, mechanism, framing) };
            (login, format!("a wrong password of {user}"))
        };
        let is_accepted = self.log_in(login, LoginCredentials::Invalid(what)).await?;
        if !is_accepted {
            self.ask(None).await?;
        }
        Some(())
    }

    async fn change_nonce(&mut self) -> Option<()> {
        let nonce = *self.rng.pick(&[Nonce::Repeated, Nonce::Other, Nonce::Other, Nonce::Prefixed]);
        let credentials = match nonce {
            Nonce::Repeated => LoginCredentials::Valid(FIRST_USER.to_owned()),
            _ => LoginCredentials::Invalid(format!("a valid proof and the nonce {nonce:?}")),
        };
        let login = self.realm.login(FIRST_USER, *self.rng.pick(&SCRAMS), self.framing());
        self.log_in(Login { nonce, ..login }, credentials).await.map(drop)
    }

    async fn change_user(&mut self) -> Option<()> {
        let [own, other] = [CONFIGURED_GUEST, TOOLS_USER].map(|user| self.plain(user, Framing::Requests(2)));
        self.connection.log_in(own).await.ok()?;
        self.log_in(other, LoginCredentials::Invalid("another user in a re-authentication".to_owned()))
            .await?;
        // If sessions never expire, the broker rejects the re-authentication handshake and the session continues.
        if self.realm.plan.session_ms == 0 {
            return None;
        }
        self.ask(None).await
    }

    /// Presents a valid secret of a user with a mechanism that does not belong to the user, or to its session.
    async fn change_mechanism(&mut self) -> Option<()> {
        let framing = Framing::Requests(2);
        let (login, what) = if self.rng.chance(0.3) {
            (self.realm.login(TOOLS_USER, Mechanism::ScramSha256, framing), "SCRAM for a user of PLAIN")
        } else {
            self.connection.log_in(self.plain(CONFIGURED_GUEST, framing)).await.ok()?;
            let token = self.realm.login(CONFIGURED_GUEST, Mechanism::Oauthbearer, framing);
            (token, "another mechanism in a re-authentication")
        };
        self.log_in(login, LoginCredentials::Invalid(what.to_owned())).await.map(drop)
    }

    /// Opens a fetch session as a super user, and continues it as a guest.
    async fn continue_foreign_session(&mut self) -> Option<()> {
        self.connection.log_in(self.plain(TOOLS_USER, self.framing())).await.ok()?;
        let topic = FetchTopic::default()
            .with_topic(topic_name(GUEST_TOPICS[0]))
            .with_partitions(vec![FetchPartition::default()]);
        let first = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
        let id = self.connection.call(FETCH_BY_NAME, first).await.ok()?.session_id;
        if id == 0 {
            return None;
        }

        let login = Some(self.plain(CONFIGURED_GUEST, self.framing()));
        let access = Access { login, ..Access::of(self.addr) };
        let mut guest = access.enter(clock::now() + LOGIN_WITHIN).await.ok()?;
        let next = FetchRequest::default().with_session_id(id).with_session_epoch(1);
        let is_accepted = guest.call(FETCH_BY_NAME, next).await.ok()?.session_id == id;
        let credentials = LoginCredentials::Invalid("the fetch session of another user".to_owned());
        self.record_login(credentials, is_accepted);

        // The default epoch closes the session. This frees its cache slot for the consumers.
        self.connection.call(FETCH_BY_NAME, FetchRequest::default().with_session_id(id)).await.ok().map(drop)
    }

    /// Sends a token above the frame size limit. If the broker explains its rejection, it has wrongly read the whole token.
    async fn send_large_token(&mut self) -> Option<()> {
        let limit = self.realm.plan.login_frame_bytes;
        let mechanism = Mechanism::Oauthbearer;
        let secret = "x".repeat(limit + self.rng.range(1..20_000) as usize);
        let len = secret.len() as u64;
        let mut exchange =
            Exchange::new(Login { mechanism, secret, ..self.plain(TOOLS_USER, self.framing()) });
        for _ in 0..2 {
            self.connection.step(&mut exchange).await.ok()?;
        }
        self.gauge("bytes of a frame before the login", len, limit as u64);
        Some(())
    }

    async fn delay_login(&mut self) -> Option<()> {
        // This response proves that the broker has accepted the connection, so its login timeout is running.
        self.connection.call(0, ApiVersionsRequest::default()).await.ok()?;
        let waits = LOGIN_WITHIN + POLL_INTERVAL;
        clock::sleep(waits).await;
        self.connection.log_in(self.plain(TOOLS_USER, Framing::Requests(2))).await.ok()?;
        self.gauge("milliseconds before a login", waits.as_millis() as u64, LOGIN_WITHIN.as_millis() as u64);
        Some(())
    }

    fn gauge(&self, name: &str, value: u64, limit: u64) {
        let history = &self.realm.history;
        history.record(Event::Gauge { name: name.to_owned(), value, limit, at: history.now() });
    }

    async fn outstay_session(&mut self) -> Option<()> {
        if self.realm.plan.session_ms == 0 {
            return None;
        }

        let lasts = Duration::from_millis(self.realm.plan.session_ms);
        let login = self.plain(CONFIGURED_GUEST, self.framing());
        let is_accepted = self.log_in(login, LoginCredentials::Valid(CONFIGURED_GUEST.to_owned())).await?;
        if !is_accepted {
            return None;
        }
        self.outstay(lasts).await
    }

    /// Uses a token that expires about now, by the broker's clock and within its tolerance.
    async fn outstay_token(&mut self) -> Option<()> {
        // A renewed session expires with its new token, however long the former token is valid.
        let is_renewal = self.rng.chance(0.3);
        let framing = if is_renewal { Framing::Requests(2) } else { self.framing() };
        if is_renewal {
            self.connection
                .log_in(self.realm.login(CONFIGURED_GUEST, Mechanism::Oauthbearer, framing))
                .await
                .ok()?;
        }

        let error_ms = self.realm.issuer.clock_error_ms(self.broker);
        let skew_ms = self.realm.plan.skew_s as i64 * 1_000;
        let now_ms = clock::wall_ms() + error_ms;
        // The token expires between 2 s before the oldest expiry that the broker tolerates and 4 s from now.
        let oldest_tolerated_ms = now_ms - skew_ms;
        let earliest_ms = oldest_tolerated_ms - 2_000;
        let window_ms = skew_ms as u64 + 6_000;
        let expires_s = (earliest_ms + self.rng.below(window_ms) as i64) / 1_000;
        let left_ms = expires_s * 1_000 - oldest_tolerated_ms + DRIFT_MS;

        let token = Token { expires_s, ..Token::lasting(CONFIGURED_GUEST, 0) };
        let login = self.realm.login_with(&token, framing);
        self.connection.log_in(login).await.ok()?;
        if (self.realm.issuer.clock_error_ms(self.broker) - error_ms).abs() >= DRIFT_MS {
            return None;
        }
        if left_ms < 0 {
            self.record_login(LoginCredentials::Invalid("an expired token".to_owned()), true);
        }
        self.outstay(Duration::from_millis(left_ms.max(0) as u64)).await
    }

    /// Sends requests until one is sent after the session has expired. `lasts` is the longest time that the session may still
    /// last.
    async fn outstay(&mut self, lasts: Duration) -> Option<()> {
        let end = self.realm.history.now() + lasts;
        while self.realm.history.now() <= end {
            self.ask(Some(end)).await?;
            clock::sleep(POLL_INTERVAL).await;
        }
        self.ask(Some(end)).await
    }
}
