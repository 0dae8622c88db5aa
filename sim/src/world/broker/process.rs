//! One process of a broker, from its settings to its exit.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_broker::config::{Config, Layer, Source};
use norn_broker::BrokerError;
use norn_env::sim::world;
use norn_env::sync::Mutex;
use norn_env::task;
use tokio::sync::watch;

use super::{ConfigRejected, Exit, Presence, Process, State};
use crate::world::security::Secured;

/// A part of the error with which a removed node ends.
const REMOVED: &str = "was removed from its cluster";

/// Runs one process of the broker.
pub(super) async fn run(
    index: usize,
    is_source: bool,
    state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<u64>>,
) {
    let (trigger, shutdown) = task::shutdown();
    // The node of a spare host begins with the others, and that of a stopped one may run a tool. It ends with this task.
    if state.lock().process != Process::Running {
        return task::idle(|| "its start".into(), std::future::pending()).await;
    }

    let mut settings = {
        let mut state = state.lock();
        if state.told_to_stop {
            trigger.signal();
        }
        state.trigger = Some(trigger);
        state.settings.clone()
    };
    if !is_source {
        Secured::current().add_settings(index, &mut settings);
    }

    let shared = state.clone();
    let broker = task::spawn("broker", async move {
        let config = config(&settings).map_err(|error| error.to_string())?;
        match norn_broker::start(config, shutdown, watch::Sender::default()).await {
            Ok(broker) => {
                {
                    let mut state = shared.lock();
                    state.served = true;
                    state.monitor = Some(broker.monitor());
                    state.starts.push(world().elapsed());
                }
                broker.run().await.map_err(|error| error.to_string())
            }
            Err(BrokerError::StartCancelled) => Ok(()),
            Err(error) => Err(format!("start: {error}")),
        }
    });
    let error = match task::idle(|| "the end of the broker".into(), broker).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error),
        Err(stopped) => Some(stopped.to_string()),
    };
    let incarnation = {
        let mut state = state.lock();
        state.process = Process::Exited;
        state.restarts.push(world().elapsed());

        // A broker that serves goes on when its disk is full. One that starts or stops may not find the space that it needs.
        let is_of_shutdown =
            error.as_ref().is_some_and(|error| error.starts_with("the shutdown was not clean"));
        let stops = state.told_to_stop || (state.presence != Presence::Member && is_of_shutdown);
        let found_no_space = state.met_full_disk && (!state.served || stops);
        let has_left =
            state.presence != Presence::Member && error.as_ref().is_none_or(|error| error.contains(REMOVED));
        let explained =
            state.disk_failed || found_no_space || has_left || (state.told_to_stop && error.is_none());
        let incarnation = state.incarnation;
        let served = state.served;
        let at = world().elapsed();
        state.exits.push(Exit { broker: index, incarnation, served, at, error, explained });
        incarnation
    };
    changed.send_replace(incarnation);
}

pub(super) fn config(settings: &BTreeMap<String, String>) -> Result<Config, ConfigRejected> {
    let layers = settings.iter().map(|(key, value)| Layer::new(Source::Default, key, value)).collect();
    let (config, _) = Config::from_layers(layers).map_err(|errors| {
        ConfigRejected(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    })?;
    Ok(config)
}
