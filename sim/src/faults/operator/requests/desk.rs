//! Sends the requests of a round, checks their responses, and reports the failures that no disruption explains.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::client::{CallError, Cluster, call_private};
use norn_env::clock;
use norn_env::sim::{Stream, world};
use norn_env::sync::Mutex;
use norn_protocol::types::PartitionId;
use norn_protocol::versions;

use super::apis::{Api, Needs, OwnGroup, commands};
use super::case::{Case, EFFECT, Flaw, RESPONSE};
use super::draw::{Draw, Notes, Setup};
use super::facts::Facts;
use super::witness::Witness;
use super::{OWN_PREFIX, catalog, timing};
use crate::faults::injector::FaultInjector;
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::{BrokerHost, DisruptionLog, Newest, Presence, Scope, addresses};

/// A round opens new connections after this time, so that no broker closes one as idle.
const RECONNECTS_AFTER: Duration = Duration::from_secs(1);
/// How long after a response the sampler may take to record a disruption that affected it.
const NOTICED_WITHIN: Duration = Duration::from_millis(200);
/// The characters of a request that a finding quotes.
const QUOTED_MAX: usize = 700;

/// The state of the operation `requests`, which persists between its occurrences in a tape.
pub struct Desk {
    injector: FaultInjector,
    newest: Newest,
    disruptions: DisruptionLog,
    witness: Arc<Mutex<Witness>>,
    setup: Arc<Setup>,
    latency: Duration,
    cluster: Cluster,
    /// No open connection is older than this time.
    connected_at: Duration,
    /// A number that is part of the operator's object names. It is incremented after a change with an unknown outcome, so that
    /// late requests cannot affect the new names.
    generation: u32,
    facts: Facts,
    rounds: u32,
    suspicions: Vec<Suspicion>,
    /// The checks and APIs that have a finding.
    reported: BTreeSet<(&'static str, String)>,
}

/// A few requests that build on each other.
pub struct Round {
    rng: Stream,
    host: BrokerHost,
    notes: Notes,
    is_over: bool,
}

/// A request that is under way.
struct Sent {
    api: String,
    version: i16,
    needs: Needs,
    host: BrokerHost,
    aim: Option<PartitionId>,
    at: Duration,
}

/// A failed check that is held back until the disruptions during its request are known.
struct Suspicion {
    api: String,
    flaw: Flaw,
    scopes: Vec<Scope>,
    span: RangeInclusive<Duration>,
    /// The response time, if the failure is a slow response.
    took: Option<Duration>,
}

impl Desk {
    /// `None` in a world without a witness.
    pub fn new(injector: &FaultInjector, tape: &Tape) -> Option<Self> {
        let request_timeout_ms = timing::TIMEOUT_MS as u64 + 1_000;
        let brokers = addresses(injector.brokers.iter());
        let rng = Stream::detached(tape.seed, "requests");
        Some(Self {
            witness: Witness::current()?,
            injector: injector.clone(),
            newest: injector.log(|log| log.newest.clone()),
            disruptions: injector.log(|log| log.disruptions.clone()),
            setup: Arc::new(Setup::new(tape)),
            latency: tape.world.latency_max(),
            cluster: Cluster::unrecorded("operator", &brokers, request_timeout_ms, rng),
            connected_at: Duration::ZERO,
            generation: 0,
            facts: Facts::default(),
            rounds: 0,
            suspicions: vec![],
            reported: BTreeSet::new(),
        })
    }

    pub async fn play(&mut self, rng: Stream) {
        let serving: Vec<_> = self.injector.brokers.iter().filter(|host| serves(host)).cloned().collect();
        if serving.is_empty() {
            return;
        }
        if world().elapsed() > self.connected_at + RECONNECTS_AFTER {
            self.cluster.hang_up();
            self.connected_at = world().elapsed();
        }
        self.rounds += 1;

        let steps = catalog::draw(&rng);
        let host = rng.pick(&serving).clone();
        let has_authorizer = self.setup.has_logins || host.setting("authorizer.class.name").is_some();
        let notes = Notes { dirs: host.data_dirs(), has_authorizer, ..Notes::default() };
        let mut round = Round { rng, host, notes, is_over: false };
        for step in steps {
            (step.run)(self, &mut round).await;
            if round.is_over || clock::now() >= self.injector.end {
                break;
            }
        }
    }

    fn prefix(&self) -> String {
        format!("{OWN_PREFIX}{}-", self.generation)
    }

    fn draw(&self, round: &Round, version: i16) -> Draw {
        let image = self.newest.image();
        let stays = |host: &&BrokerHost| host.presence() == Presence::Member && image.is_broker(host.node());
        let brokers = self.injector.brokers.iter().filter(stays).map(|host| host.node().0).collect();
        Draw {
            rng: round.rng.clone(),
            version,
            setup: self.setup.clone(),
            image,
            members: self.newest.members(),
            node: round.host.node().0,
            brokers,
            is_quiet: self.disruptions.is_quiet(),
            prefix: self.prefix(),
            notes: round.notes.clone(),
            aim: None,
            needs: None,
        }
    }

    pub fn has_topic(&self) -> bool {
        let prefix = self.prefix();
        self.newest.image().topics().any(|topic| topic.name.starts_with(&prefix))
    }

    /// Gives the round a group that no earlier request has named.
    pub fn plan_group(&self, round: &mut Round) {
        let id = format!("{OWN_PREFIX}group-{}", self.rounds);
        round.notes.group = OwnGroup::plan(id, &self.draw(round, 0), &round.host);
        round.is_over = round.notes.group.is_none();
    }

    /// Generates a request of one of Kafka's APIs, sends it, and checks its response.
    pub async fn exchange<R: Api>(&mut self, round: &mut Round) {
        let served = *versions::TABLE.iter().find(|api| api.key as i16 == R::KEY).expect("the API is served");
        let highest = served.max.min(R::VERSION_MAX);
        // Only the highest version has all fields.
        let lowest = if round.rng.chance(0.4) { highest } else { served.codec_min };
        let version = round.rng.range(lowest as u64..highest as u64 + 1) as i16;
        let mut draw = self.draw(round, version);
        let Some(request) = R::draw(&mut draw) else { return };

        let leader = draw.aim.and_then(|id| draw.image.partition(id)?.leader);
        let host = leader.map_or(&round.host, |node| &self.injector.brokers[node.0 as usize - 1]).clone();
        let Ok(connection) = self.cluster.connect(host.address()).await else {
            round.is_over = true;
            return;
        };
        // An old build has fewer versions.
        if connection.versions::<R>(version).is_none() {
            return;
        }

        let sent = self.begin(format!("{:?}", served.key), R::NEEDS, host, &draw);
        let reply = self.cluster.call_at(&connection, version, &request).await;
        tracing::debug!(target: "norn_sim::operator", "v{version} {request:?}: {reply:?}");
        let mut case = self.open_case(&sent, round);
        match reply {
            Ok((response, _)) => request.check(&response, &mut case),
            Err(error) => note_silence(&mut case, &error),
        }
        self.close_case(case, &sent, round, &|| format!("{request:?}"));
    }

    /// Generates a command of Norn's private API, sends it, and checks its response.
    pub async fn command(&mut self, round: &mut Round) {
        let draw = self.draw(round, 0);
        let command = commands::draw(&draw);
        let sent = self.begin(command.name.to_owned(), Needs::Anything, round.host.clone(), &draw);
        let response = call_private(sent.host.address(), &command.body, self.cluster.deadline()).await;
        tracing::debug!(target: "norn_sim::operator", "{}: {response:?}", command.body);
        let mut case = self.open_case(&sent, round);
        match response {
            Ok(response) => command.check(&response, &mut case),
            Err(error) => note_silence(&mut case, &error),
        }
        self.close_case(case, &sent, round, &|| command.body.to_string());
    }

    fn begin(&self, api: String, needs: Needs, host: BrokerHost, draw: &Draw) -> Sent {
        self.witness.lock().begin(host.key);
        let needs = draw.needs.unwrap_or(needs);
        Sent { api, version: draw.version, needs, host, aim: draw.aim, at: world().elapsed() }
    }

    fn open_case(&self, sent: &Sent, round: &Round) -> Case {
        let seen = self.witness.lock().end(sent.aim);
        let may_have_given_up = world().elapsed() >= sent.at + timing::GIVES_UP_AFTER;
        Case {
            version: sent.version,
            node: sent.host.node(),
            current_from: if may_have_given_up { 0 } else { seen.newest[0].applied() },
            complete_before: sent.at.saturating_sub(self.latency),
            seen,
            facts: self.facts.clone(),
            notes: round.notes.clone(),
            ..Case::default()
        }
    }

    fn close_case(&mut self, mut case: Case, sent: &Sent, round: &mut Round, quote: &dyn Fn() -> String) {
        let now = world().elapsed();
        let may_have_expired = round.notes.group.as_ref().is_some_and(|group| group.may_have_expired(now));
        // A node that leaves the cluster closes its connections.
        if may_have_expired || sent.host.presence() != Presence::Member {
            case.flaws.retain(|flaw| !flaw.is_tolerable);
            round.is_over = true;
        }
        self.compare_facts(&mut case, sent.needs);
        round.is_over |= case.is_uncertain || !case.flaws.is_empty();
        round.notes = case.notes;

        let mut flaws: Vec<_> = case.flaws.into_iter().map(|flaw| (flaw, None)).collect();
        let took = now - sent.at;
        let bound = timing::bound(self.latency, Duration::ZERO);
        if took > bound && sent.needs != Needs::Rebalance {
            let detail = format!("the response took {took:?}, but the limit without a fault is {bound:?}");
            flaws.push((Flaw { check: RESPONSE, detail, is_tolerable: true }, Some(took)));
        }
        for (mut flaw, took) in flaws {
            let Sent { api, version, host, .. } = sent;
            let [from, to] = [sent.at, now].map(|time| time.as_secs_f64());
            let quoted: String =
                quote().replace(", unknown_tagged_fields: {}", "").chars().take(QUOTED_MAX).collect();
            flaw.detail = format!(
                "{api} v{version} sent to {}, from {from:.3} s to {to:.3} s: {}; the request was {quoted}",
                host.name(),
                flaw.detail
            );
            let span = self.connected_at.saturating_sub(self.latency)..=now + NOTICED_WITHIN;
            let scopes = self.scopes(sent);
            self.suspicions.push(Suspicion { api: api.clone(), flaw, scopes, span, took });
        }
    }

    fn compare_facts(&mut self, case: &mut Case, needs: Needs) {
        if case.is_uncertain && needs == Needs::Change {
            self.generation += 1;
            self.facts = Facts::default();
            return;
        }
        self.facts = Facts::from_image(&self.newest.image(), &self.prefix());
        if let Some(detail) = case.facts.difference(&self.facts) {
            case.flaws.push(Flaw { check: EFFECT, detail, is_tolerable: false });
        }
    }

    fn scopes(&self, sent: &Sent) -> Vec<Scope> {
        if sent.needs == Needs::Anything {
            return vec![Scope::Anything];
        }
        let own = sent.host.index;
        let mut scopes = vec![Scope::Metadata, Scope::Clients(own)];
        scopes.extend(sent.aim.map(Scope::Partition));
        if sent.needs == Needs::Partitions {
            for topic in self.newest.image().topics() {
                scopes.extend(
                    topic.partitions().map(|(index, _)| Scope::Replicas(PartitionId::new(topic.id, index))),
                );
            }
        }
        // A broker waits for the leaders of new topics, and forwards changes to any node that is the controller.
        let others = self.injector.brokers.iter().filter(|host| host.is_member() && host.index != own);
        scopes.extend(others.map(|host| Scope::Peers(own, host.index)));
        scopes
    }

    /// Closes the connections, and reports the first failure of each check and API that no disruption explains.
    pub async fn conclude(&mut self) {
        self.cluster.hang_up();
        for Suspicion { api, flaw, scopes, span, took } in std::mem::take(&mut self.suspicions) {
            while self.disruptions.known_until() < *span.end() {
                clock::sleep(NOTICED_WITHIN).await;
            }
            let delay = scopes
                .iter()
                .map(|scope| self.disruptions.delay(scope, span.clone()))
                .max()
                .unwrap_or_default();
            let is_tolerated = match took {
                Some(took) => took <= timing::bound(self.latency, delay),
                None => flaw.is_tolerable && !timing::is_quiet(self.latency, delay),
            };
            if !is_tolerated && self.reported.insert((flaw.check, api)) {
                let nearest = self.disruptions.nearest(&Scope::Anything, *span.end());
                let finding = Finding::new(flaw.check, format!("{}; {nearest}", flaw.detail));
                self.injector.log(|log| log.findings.push(finding));
            }
        }
    }
}

fn serves(host: &BrokerHost) -> bool {
    host.is_broker() && host.monitor().is_some()
}

fn note_silence(case: &mut Case, error: &CallError) {
    case.is_uncertain = true;
    // A timeout is covered by the check of the response time.
    if *error != CallError::TimedOut {
        let is_tolerable = !matches!(error, CallError::Malformed(_));
        case.flaws.push(Flaw { check: RESPONSE, detail: error.to_string(), is_tolerable });
    }
}
