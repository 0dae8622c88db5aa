//! Runs `norn mirror` commands like an operator who accepts an incompatibility only after it has blocked a command.

use std::sync::Arc;
use std::time::Duration;

use norn_clients::workload::tools::Tools;
use norn_core::metadata::MirrorOptions;
use norn_core::mirror::api::{Command, MirrorResponse};
use norn_env::clock::{self, Instant};
use norn_env::sim::Stream;
use norn_protocol::ErrorCode;

use super::scenarios::EXCLUDED_TOPIC;
use super::{Checked, ENDS_WITHIN, NAME, POLL_INTERVAL, Shared, incompatibilities, status};
use crate::report::Finding;

pub(super) struct Commands {
    shared: Arc<Shared>,
    tools: Tools,
    rng: Stream,
    /// The incompatibilities that the next planned promotion accepts.
    accept: Vec<String>,
    /// The last response, for findings.
    pub said: String,
    /// Whether the last response to a promotion has named something that it waits for.
    pub is_waiting: bool,
}

impl Commands {
    pub fn new(shared: &Arc<Shared>, name: &str) -> Self {
        Self {
            shared: shared.clone(),
            tools: Tools::new(shared.seed, name, vec![]),
            rng: Stream::detached(shared.seed, &format!("{name}/acceptance")),
            accept: vec![],
            said: "nothing".to_owned(),
            is_waiting: false,
        }
    }

    pub fn tools(&mut self) -> &mut Tools {
        self.tools.brokers = self.shared.mirror.serving();
        &mut self.tools
    }

    pub async fn create(&mut self, options: &MirrorOptions) {
        let excludes = self.shared.spec.acts.has_excluded_topic;
        let command = Command::Create {
            name: NAME.to_owned(),
            options: options.clone(),
            replace: false,
            dry_run: false,
            exclude_topics: excludes.then(|| EXCLUDED_TOPIC.to_owned()),
            exclude_groups: None,
            accept: vec![],
        };
        // The causes of incompatibilities are tracked only from the mirror's creation on.
        self.ask(command).await;
    }

    pub async fn status(&mut self) {
        let name = self.rng.chance(0.5).then(|| NAME.to_owned());
        self.send(Command::Status { name }).await;
    }

    /// Asks once for the promotion of a topic, or of all. Returns whether the command has succeeded.
    pub async fn promote(&mut self, topic: Option<&str>, force: bool) -> bool {
        let topics: Vec<String> = topic.into_iter().map(str::to_owned).collect();
        let accept = if force { vec![] } else { self.accept.clone() };
        let command = Command::Promote { name: NAME.to_owned(), topics, force, dry_run: false, accept };
        let Some(response) = self.send(command).await else { return false };
        self.is_waiting = !response.waits.is_empty();

        // An incompatibility that the command names no longer exists.
        if response.error_code == ErrorCode::InvalidRequest.code() {
            self.accept.clear();
        }
        if let Some(names) = self.name_obstacles(&response) {
            if self.rng.chance(0.5) {
                self.send(Command::Accept { name: NAME.to_owned(), incompatibilities: names }).await;
            } else {
                self.accept = names;
            }
        }
        response.error_code == 0 && response.waits.is_empty()
    }

    /// Requests the deletion of the mirror once.
    pub async fn delete(&mut self) {
        let name = NAME.to_owned();
        let Some(response) = self.send(Command::Delete { name: name.clone(), force: false }).await else {
            return;
        };
        let Some(names) = self.name_obstacles(&response) else { return };
        self.send(Command::Accept { name, incompatibilities: names }).await;
    }

    /// If incompatibilities blocked a command, records that the operator accepts them, and returns their names.
    fn name_obstacles(&self, response: &MirrorResponse) -> Option<Vec<String>> {
        let listed = &response.mirrors.first()?.incompatibilities;
        if response.error_code != ErrorCode::PolicyViolation.code() || listed.is_empty() {
            return None;
        }
        let names: Vec<String> = listed.iter().map(|listed| listed.incompatibility.name.clone()).collect();
        tracing::info!(target: "norn_sim::fault", "the operator accepts the incompatibilities {names:?}");
        self.shared.causes.lock().named.extend(names.clone());
        Some(names)
    }

    /// Sends a command, and checks the status and the incompatibilities in its response.
    async fn send(&mut self, command: Command) -> Option<MirrorResponse> {
        let before = self.shared.mirror.image();
        let response = self.ask(command.clone()).await?;
        self.shared.note(status::check(&self.shared, &before, &command, &response));
        for listed in response.mirrors.iter().flat_map(|mirror| &mirror.incompatibilities) {
            self.shared.note(incompatibilities::check(&self.shared, listed));
        }
        Some(response)
    }

    async fn ask(&mut self, command: Command) -> Option<MirrorResponse> {
        let json = serde_json::to_value(command).expect("a command is JSON");
        let answered = self.tools().ask(&json).await?;
        let response: MirrorResponse = serde_json::from_value(answered).ok()?;

        let mut lines = vec![&response.error];
        lines.extend(&response.waits);
        for mirror in &response.mirrors {
            lines.extend(&mirror.errors);
            lines.extend(&mirror.warnings);
        }
        lines.retain(|line| !line.is_empty());
        self.said = format!("{lines:?}");
        Some(response)
    }
}

/// A retry loop for a step that must succeed within a time limit once the faults have ended.
pub(super) struct Attempts {
    shared: Arc<Shared>,
    checker: &'static str,
    quiet_since: Instant,
}

impl Attempts {
    pub fn new(shared: &Arc<Shared>, checker: &'static str) -> Self {
        Self { shared: shared.clone(), checker, quiet_since: clock::now() }
    }

    /// Whether the attempts have gone on for this long without faults.
    pub fn have_lasted(&self, time: Duration) -> bool {
        clock::now() > self.quiet_since + time
    }

    /// Waits before the next attempt. After the time limit, fails with `lack`, which describes what has not happened.
    pub async fn pause(&mut self, lack: &str) -> Checked {
        if self.shared.has_faults() {
            self.quiet_since = clock::now();
        } else if self.have_lasted(ENDS_WITHIN) {
            return Err(Finding::new(self.checker, format!("after {ENDS_WITHIN:?} without faults, {lack}")));
        }
        clock::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}
