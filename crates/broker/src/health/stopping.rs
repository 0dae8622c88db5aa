//! Answers whether this node can be stopped safely now.

use norn_core::health::{Obstacle, Peers, obstacles};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_node::{controller::Controller, effective_config::EffectiveConfig};
use norn_protocol::types::NodeId;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of queued `/stoppablez` requests. One check answers all queued requests.
const QUESTIONS_MAX: usize = 64;
/// How long the quorum may take to confirm that the metadata is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

type Question = oneshot::Sender<Vec<Obstacle>>;

/// A handle for asking the broker whether it can be stopped. The handle keeps no broker component alive.
#[derive(Clone)]
pub(crate) struct Questions(mpsc::Sender<Question>);

impl Questions {
    pub(super) fn new() -> (Questions, mpsc::Receiver<Question>) {
        let (sender, receiver) = mpsc::channel(QUESTIONS_MAX);
        (Questions(sender), receiver)
    }

    /// Returns the reasons why the node should not be stopped now. Each step of the check has a deadline.
    pub async fn obstacles(&self) -> Vec<Obstacle> {
        let (question, response) = oneshot::channel();
        if self.0.try_send(question).is_err() {
            return unknown("the broker has stopped, or has too many pending stop checks");
        }
        let response = task::wait(|| "whether this node can be stopped".into(), response).await;
        response.unwrap_or_else(|_| unknown("the broker has stopped"))
    }
}

fn unknown(reason: &str) -> Vec<Obstacle> {
    vec![Obstacle { text: reason.to_owned(), is_permanent: false }]
}

pub(super) async fn respond_to_all(
    mut questions: mpsc::Receiver<Question>,
    controller: &Controller,
    config: &EffectiveConfig,
) {
    let mut requested = vec![];
    let what = || "a question whether this node can be stopped".into();
    while task::idle(what, questions.recv_many(&mut requested, QUESTIONS_MAX)).await > 0 {
        let obstacles = examine(controller, config).await;
        // The requester may have disconnected, so ignore send errors.
        for question in requested.drain(..) {
            let _ = question.send(obstacles.clone());
        }
    }
}

/// Finds the obstacles to stopping. Asks the other nodes each time, since a rolling restart may just have stopped one of them.
async fn examine(controller: &Controller, config: &EffectiveConfig) -> Vec<Obstacle> {
    let responses = controller.metadata_log_ends().await;
    let Ok(image) = controller.current_image(clock::now() + CONFIRM_TIMEOUT).await else {
        return unknown(
            "this node reaches no metadata quorum, so it cannot check whether stopping it is safe",
        );
    };
    let members = controller.members();
    let voters = members
        .voters()
        .filter_map(|raft_id| members.get(raft_id))
        .map(|voter| (NodeId(voter.node as i32), responses.contains_key(&(voter.node, voter.directory))));
    let answered = responses.keys().map(|(node, _)| NodeId(*node as i32)).collect();
    let peers = Peers { voters: voters.collect(), answered };
    task::compute(true, || {
        obstacles(&image, controller.node(), &peers, |topic| {
            config.topic_config(&image, topic).min_insync_replicas.max(1) as usize
        })
    })
}
