//! The operator of the mirror, who creates it, promotes each topic during the faults or after them, and deletes it.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use norn_core::metadata::MirrorOptions;
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::clock::{self, Instant};
use norn_env::sim::Stream;
use norn_env::testing::write_file;
use norn_protocol::types::TopicId;

use super::commands::{Attempts, Commands};
use super::reader::Reader;
use super::relay::PORT_SHIFT;
use super::{
    Checked, ENDS_WITHIN, NAME, OFFSETS_TOPIC, POLL_INTERVAL, PROGRESS, PROMOTE, Pair, Shared, TRIED_FOR,
    goals, has_come, scenarios,
};
use crate::report::Finding;
use crate::run::secrets;
use crate::tape::mirror::{CONFIG_DIR, Dialect, LOGIN_PORT, PASSWORD, PREFIX, source_ip};

/// How long before the source's clients stop a hasty operator requests a planned promotion. It exceeds the time for which Norn
/// requires the source to be unchanged.
const EARLY_MS: u64 = 5_000;

pub(super) async fn run(shared: Arc<Shared>, pairs: Vec<Pair>) {
    shared.wait_until(shared.spec.create_ms).await;
    let options = prepare(&shared);
    shared.note(create(&shared, &options).await);
    if shared.mirror.image().mirror(NAME).is_none() {
        return;
    }

    let leading = join_all(pairs.into_iter().map(lead));
    futures::join!(leading, Box::pin(scenarios::run(&shared)));
    if shared.spec.acts.has_taken_name && shared.findings.lock().is_empty() {
        shared.note(scenarios::promote_all(&shared).await);
    }
    if shared.findings.lock().is_empty() {
        shared.note(delete(&shared).await);
    }
}

async fn create(shared: &Arc<Shared>, options: &MirrorOptions) -> Checked {
    tracing::info!(target: "norn_sim::fault", "the mirror is created with {options:?}");
    let mut commands = Commands::new(shared, "mirror-operator");
    let mut attempts = Attempts::new(shared, PROGRESS);
    while shared.mirror.image().mirror(NAME).is_none() {
        commands.create(options).await;
        attempts.pause(&format!("the mirror has not been created: {}", commands.said)).await?;
    }
    Ok(())
}

async fn delete(shared: &Arc<Shared>) -> Checked {
    tracing::info!(target: "norn_sim::fault", "the mirror is deleted");
    let mut commands = Commands::new(shared, "mirror-operator");
    let mut attempts = Attempts::new(shared, PROGRESS);
    while shared.mirror.image().mirror(NAME).is_some() {
        commands.delete().await;
        attempts.pause(&format!("the mirror has not been deleted: {}", commands.said)).await?;
    }
    Ok(())
}

/// Gives the brokers their file if they need one, and returns the options of the mirror.
fn prepare(shared: &Shared) -> MirrorOptions {
    let Shared { spec, has_acls, .. } = shared;
    let servers = |port: u16| {
        let port = if spec.dialect == Dialect::Norn { port } else { port + PORT_SHIFT };
        (0..spec.source.len())
            .map(|index| format!("{}:{port}", source_ip(index)))
            .collect::<Vec<_>>()
            .join(",")
    };
    if spec.has_login {
        secrets::add("the mirror's password", PASSWORD);
        let text = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
             org.apache.kafka.common.security.plain.PlainLoginModule required username=\"mirror\" password=\"{PASSWORD}\";\n",
            servers(LOGIN_PORT)
        );
        write_file(&Path::new(CONFIG_DIR).join(format!("{NAME}.properties")), text.as_bytes());
    }
    let from = (!spec.has_login).then(|| servers(9092));
    let all = format!("{PREFIX}.*");
    MirrorOptions { from, topics: all.clone(), groups: all, acls: *has_acls, rate: spec.rate }
}

/// The operator of one topic.
struct Operator {
    pair: Pair,
    commands: Commands,
    rng: Stream,
    /// The halted copy that is to be copied again.
    deleted: Option<TopicId>,
    /// The source's high watermarks when the promotion was first asked for.
    requested_at: Option<Vec<i64>>,
}

/// Takes a topic through its promotion, and checks it before and afterwards.
async fn lead(pair: Pair) {
    let commands = Commands::new(&pair.shared, pair.name());
    let mut reader = Reader::new(pair.clone());
    let mut operator = Operator {
        pair: pair.clone(),
        commands,
        rng: pair.rng("operator"),
        deleted: None,
        requested_at: None,
    };
    let work = async {
        futures::join!(operator.work_during_faults(), reader.work_during_faults());
        operator.conclude(&mut reader).await
    };

    // A client waits for ever if no broker takes its connection.
    let limit = async {
        pair.shared.wait_until(u64::MAX).await;
        clock::sleep(4 * ENDS_WITHIN).await;
    };
    norn_env::select! {
        checked = work => pair.shared.note(checked),
        () = limit => pair.fail(PROGRESS, "the topic's clients did not finish after the faults ended".to_owned()),
    }
}

impl Operator {
    async fn work_during_faults(&mut self) {
        let pair = self.pair.clone();
        let early_ms = if pair.shared.has_hasty_operator && !pair.spec.is_forced { EARLY_MS } else { 0 };
        let promote_ms = pair.spec.promote_ms.map(|ms| ms.saturating_sub(early_ms));
        while pair.shared.has_faults() {
            self.delete_if_halted().await;
            let lacks = |(name, value): &(&String, &String)| {
                pair.copy().is_some_and(|copy| copy.configs.get(*name) != Some(*value))
            };
            for (name, value) in pair.spec.local_configs.iter().filter(lacks).collect::<Vec<_>>() {
                self.commands.tools().configure(pair.name(), name, Some(value)).await;
            }
            if promote_ms.is_some_and(has_come) {
                self.promote(pair.spec.is_forced).await;
            } else if self.rng.chance(0.1) {
                self.commands.status().await;
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether the present copy is being deleted.
    async fn delete_if_halted(&mut self) -> bool {
        let Some(copy) =
            self.pair.copy().filter(|copy| copy.mirrored().is_some_and(|origin| !origin.is_copying()))
        else {
            return false;
        };
        let is_due = self.pair.spec.is_copied_again
            && self.requested_at.is_none()
            && *self.deleted.get_or_insert(copy.id) == copy.id;
        if is_due {
            tracing::info!(target: "norn_sim::fault", "the halted copy of {} is deleted", copy.name);
            self.commands.tools().delete(copy.id.0).await;
        }
        is_due
    }

    /// Asks once. A halted topic needs force. Only a hasty operator requests a planned promotion while the source has clients.
    async fn promote(&mut self, is_forced: bool) {
        let pair = &self.pair;
        let Some(copy) = pair.copy().filter(|copy| Some(copy.id) != self.deleted) else { return };
        if self.is_done() {
            return;
        }

        let force = is_forced || copy.mirrored().is_some_and(|origin| !origin.is_copying());
        if !force && !pair.shared.has_hasty_operator && !pair.written.lock().has_ended {
            return;
        }

        if !force {
            pair.shared.results.lock().planned.insert(pair.name().to_owned());
        }
        if self.requested_at.is_none() {
            let how = if force { "by force" } else { "as planned" };
            tracing::info!(target: "norn_sim::fault", "{} is promoted {how}", pair.name());
            self.requested_at =
                Some(goals::source_offsets(pair).into_iter().map(|offsets| offsets.end).collect());
        }
        self.commands.promote(Some(pair.name()), force).await;
    }

    /// The command goes on after the promotion, until it has looked for late records.
    fn is_done(&self) -> bool {
        self.pair.is_promoted() && !self.commands.is_waiting
    }

    async fn conclude(&mut self, reader: &mut Reader) -> Checked {
        let pair = self.pair.clone();
        let began = clock::now();
        while !pair.is_promoted() {
            let lack = match goals::caught_up(&pair, reader).await {
                Ok(()) if self.delete_if_halted().await => {
                    "the halted mirrored topic has not been deleted".to_owned()
                }
                Ok(()) => break,
                Err(lack) => lack,
            };
            if self.may_give_up(began) && pair.copy().is_some_and(|copy| Some(copy.id) != self.deleted) {
                break;
            }
            self.pause(began, PROGRESS, &lack).await?;
        }

        let began = clock::now();
        while !self.is_done() {
            self.promote(pair.spec.is_forced || self.may_give_up(began)).await;
            self.pause(began, PROMOTE, &format!("the promotion is still blocked by {}", self.commands.said))
                .await?;
        }

        // Until the cluster has recovered, a replaced coordinator may answer.
        while pair.shared.mirror.fault_log.lock().aftermath.is_recovering && clock::now() < began + TRIED_FOR
        {
            clock::sleep(POLL_INTERVAL).await;
        }
        // The offsets of a deleted copy have gone with it.
        reader.moved.retain(|_| self.deleted.is_none());
        let began = clock::now();
        let requested_at = self.requested_at.clone().unwrap_or_default();
        while let Err(lack) = goals::moved(&pair, reader, &requested_at).await {
            if self.may_give_up(began) {
                break;
            }
            self.pause(began, PROMOTE, &lack).await?;
        }
        Ok(())
    }

    fn may_give_up(&self, began: Instant) -> bool {
        let Shared { spec, source, mirror, .. } = &*self.pair.shared;
        let is_corrupt = |topic: &&str| source.is_corrupt(topic) || mirror.is_corrupt(topic);
        let may_be_stuck = [self.pair.name(), OFFSETS_TOPIC].iter().any(is_corrupt)
            || source.is_corrupt(TRANSACTION_STATE_TOPIC)
            || (spec.acts.has_share_group && is_corrupt(&SHARE_STATE_TOPIC));
        may_be_stuck && clock::now() > began + TRIED_FOR
    }

    /// Waits before the next attempt of a step, or fails if the step has had its time.
    async fn pause(&mut self, began: Instant, checker: &str, lack: &str) -> Checked {
        tracing::debug!(target: "norn_sim::operator", "{}: {lack}", self.pair.name());
        if clock::now() < began + ENDS_WITHIN {
            clock::sleep(POLL_INTERVAL).await;
            return Ok(());
        }
        self.commands.status().await;
        let name = self.pair.name();
        let said = &self.commands.said;
        Err(Finding::new(
            checker,
            format!("{name}: after {ENDS_WITHIN:?} without faults, {lack}\n  the mirror's status is {said}"),
        ))
    }
}
