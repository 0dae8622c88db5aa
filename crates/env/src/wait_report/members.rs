//! Lets a task that works for many members, such as partitions, report each as if it were a task. That costs nothing until somebody
//! reads the report.

use std::{
    panic::Location,
    sync::{Arc, OnceLock},
};

use tokio::sync::mpsc;

use super::{TaskWait, WaitKind};
use crate::clock::{self, Instant};

/// The maximum number of report requests queued for one task. Further readers get a report without that task's members.
const QUESTIONS_MAX: usize = 16;

/// Receives requests from readers of the wait-for report.
#[derive(Debug)]
pub struct Members(mpsc::Receiver<Question>);

/// A reader's request to list what the members wait for.
#[derive(Debug)]
pub struct Question(pub(super) MemberWaitsSlot);

pub(super) type MemberWaitsSlot = Arc<OnceLock<Vec<MemberWait>>>;

/// What one member waits for.
#[derive(Clone, Debug)]
pub struct MemberWait {
    name: String,
    what: String,
    at: &'static Location<'static>,
    kind: WaitKind,
    on_nodes: Vec<i32>,
    since: Instant,
}

impl Members {
    pub(super) fn channel() -> (mpsc::Sender<Question>, Self) {
        let (sender, questions) = mpsc::channel(QUESTIONS_MAX);
        (sender, Self(questions))
    }

    /// Waits for a reader. Cancel-safe.
    pub async fn requested(&mut self) -> Question {
        match self.0.recv().await {
            Some(question) => question,
            None => std::future::pending().await,
        }
    }
}

impl Question {
    /// Gives the reader an entry for each wait.
    pub fn respond(self, waits: Vec<MemberWait>) {
        self.0.get_or_init(|| waits);
    }
}

impl MemberWait {
    /// Like [`crate::task::wait`].
    #[track_caller]
    pub fn named(name: String, what: String, since: Instant) -> Self {
        Self { name, what, at: Location::caller(), kind: WaitKind::Named, on_nodes: vec![], since }
    }

    /// Like [`crate::task::idle`].
    #[track_caller]
    pub fn idle(name: String, what: String, since: Instant) -> Self {
        Self { kind: WaitKind::Idle, ..Self::named(name, what, since) }
    }

    /// Like [`super::Wait::on_nodes`].
    pub fn on_nodes(self, on_nodes: Vec<i32>) -> Self {
        Self { on_nodes, ..self }
    }

    pub(super) fn entry(&self, node: &str, spawned_at: &'static Location<'static>) -> TaskWait {
        TaskWait {
            node: node.to_owned(),
            task: self.name.clone(),
            spawned_at,
            waits_at: Some(self.at),
            waits_for: Some(self.what.clone()),
            on_nodes: self.on_nodes.clone(),
            kind: self.kind,
            age: clock::now().saturating_duration_since(self.since),
        }
    }
}
