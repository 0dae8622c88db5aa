//! Joins the quorum: exchanges Hellos with the configured voters, and executes the decisions of [`Founding`].

use std::{collections::BTreeSet, sync::Arc};

use futures::{future::BoxFuture, stream::FuturesUnordered, FutureExt, StreamExt};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
};
use norn_quorum::{
    founding::{Action, Event, Founding, Hello},
    Founders, Incoming, Member, Members,
};
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::{
    connection::Purpose,
    context::{Greeted, PeerContext, GREETING_TIMEOUT},
    greeting::{Answer, Greeting},
};

/// Pause between two questions to the same voter.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two log messages about what the start waits for, or about refused nodes.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The answer of a voter; `None` if there was none in time.
type Asked = BoxFuture<'static, (u64, Option<Hello>)>;

/// Owns the decision; see the module.
pub(crate) struct Joining {
    founding: Founding,
    context: Arc<PeerContext>,
    greetings: mpsc::Receiver<Greeted>,
    asked: FuturesUnordered<Asked>,
    /// The voters in `asked`. Each is asked one question at a time, so that its answers come in their order.
    unanswered: BTreeSet<u64>,
    /// When the next refusal may be logged. A refused node asks again after each [`ASK_PAUSE`].
    next_warning: Instant,
}

/// How the node takes part.
pub(crate) enum Joined {
    /// With these founders, under this Raft id.
    Member { founders: Founders, raft_id: u64 },
    /// Its metadata log is missing, and with it its votes: the data directory needs a new id.
    LogMissing,
}

impl Joining {
    pub fn new(founding: Founding, context: Arc<PeerContext>, greetings: mpsc::Receiver<Greeted>) -> Joining {
        let (asked, unanswered) = Default::default();
        Joining { founding, context, greetings, asked, unanswered, next_warning: clock::now() }
    }

    /// Waits until it is decided how this node takes part, without a time limit.
    pub async fn join(&mut self) -> Joined {
        let mut log_at = clock::now() + LOG_INTERVAL;
        loop {
            if let Some(joined) = self.step(Event::Tick).await {
                return joined;
            }
            let next = clock::now() + ASK_PAUSE;
            loop {
                let event = select! {
                    Some((asked, hello)) = self.asked.next(), if !self.asked.is_empty() => {
                        self.unanswered.remove(&asked);
                        let Some(hello) = hello else { continue };
                        self.context.levels.heard(&hello.from);
                        Event::Answer { asked, hello }
                    }
                    Some(greeted) = self.greetings.recv() => {
                        self.greeted(greeted).await;
                        continue;
                    }
                    _ = clock::sleep_until(next) => break,
                };
                if let Some(joined) = self.step(event).await {
                    return joined;
                }
            }
            if clock::now() >= log_at {
                log_at = clock::now() + LOG_INTERVAL;
                self.log_obstacles();
            }
        }
    }

    fn log_obstacles(&self) {
        let obstacles = self.founding.obstacles();
        let texts: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
        info!("this node is not in the metadata quorum yet: {}", texts.join("; "));
    }

    async fn step(&mut self, event: Event) -> Option<Joined> {
        let mut actions = vec![];
        self.founding.step(event, &mut actions);
        self.context.set_hello(self.founding.hello());
        for action in actions {
            match action {
                Action::Ask { to, hello } => self.ask(to, hello),
                Action::Start { founders, raft_id } => return Some(Joined::Member { founders, raft_id }),
                Action::RenewDirectory | Action::LogMissing => return Some(Joined::LogMissing),
                Action::Answer(_) | Action::Refuse(_) | Action::Admit(_) => {}
            }
        }
        None
    }

    fn ask(&mut self, to: u64, hello: Hello) {
        let Some(endpoint) = self.context.endpoint_of(to) else { return };
        if !self.unanswered.insert(to) {
            return;
        }
        let greeting = Greeting { hello, endpoint: self.context.endpoint.clone() };
        let asked = async move {
            let sent = greeting.send(&endpoint, Purpose::Raft, clock::now() + GREETING_TIMEOUT);
            (to, sent.await.ok().map(|(answer, ..)| answer.hello))
        };
        self.asked.push(asked.boxed());
    }

    /// Answers the greeting of another node.
    async fn greeted(&mut self, greeted: Greeted) {
        let Greeted { greeting: Greeting { hello, endpoint }, reply } = greeted;
        let (node, directory, raft_id) = (hello.from.node, hello.from.directory, hello.raft_id);
        let mut actions = vec![];
        self.context.levels.heard(&hello.from);
        self.founding.set_protocol(self.context.levels.protocol());
        self.founding.step(Event::Hello(hello), &mut actions);
        let (mut answer, mut is_accepted) = (None, true);
        for action in actions {
            match action {
                Action::Answer(hello) => answer = Some(hello),
                Action::Refuse(error) => {
                    if clock::now() >= self.next_warning {
                        self.next_warning = clock::now() + LOG_INTERVAL;
                        warn!("refused the connection of another node: {error}");
                    }
                    is_accepted = false;
                }
                Action::Admit(from) => {
                    let member = Member { node: from.node, directory: from.directory };
                    // The newcomer asks again.
                    let _ = self.context.incoming.try_send(Incoming::Admit(member));
                }
                _ => {}
            }
        }
        if is_accepted {
            self.context.set_endpoint(node, endpoint);
            if let Some(raft_id) = raft_id {
                self.context.set_greeted(raft_id, Member { node, directory });
            }
        }
        if let Some(hello) = answer {
            let _ = reply.send(Answer { hello, is_accepted });
        }
    }

    /// Answers greetings for as long as the quorum runs.
    pub async fn answer_greetings(mut self, mut members: watch::Receiver<Members>) {
        // Nothing polls the open questions from here on, so they would keep their sockets for ever.
        self.asked.clear();
        loop {
            let known = members.borrow_and_update().clone();
            self.founding.step(Event::Members(known), &mut vec![]);
            self.context.set_hello(self.founding.hello());
            select! {
                greeted = task::idle(|| "a greeting of another node".into(), self.greetings.recv()) => {
                    let Some(greeted) = greeted else { return };
                    self.greeted(greeted).await;
                }
                changed = members.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }
}
