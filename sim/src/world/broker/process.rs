//! One process of a broker, from its settings to its exit.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use norn_broker::StartStep;
use norn_config::{Config, Layer, Source};
use norn_env::sim::world;
use norn_env::sync::Mutex;
use norn_env::task;
use norn_log::wal::WalError;
use norn_node::error::BrokerError;
use norn_quorum::QuorumError;
use tokio::sync::watch;

use super::{ConfigRejected, Exit, Presence, Process, State};
use crate::world::security::Secured;

/// The codes of the errors with which a process may end.
impl Exit {
    pub const JOURNAL_LOST: &'static str = "journal-lost";
    pub const KEYS_UNUSABLE: &'static str = "keys-unusable";
    pub const REMOVED: &'static str = "node-removed";
    pub const SNAPSHOT_CORRUPT: &'static str = "metadata-snapshot-corrupt";
    pub const UNCLEAN: &'static str = "shutdown-unclean";
    pub const WAL_FULL: &'static str = "metadata-wal-full";
}

/// The fields of an [`Exit`] that tell how its process ended. The default is a clean shutdown.
#[derive(Default)]
struct End {
    error: Option<String>,
    code: &'static str,
    file: Option<String>,
}

impl End {
    fn without_code(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    fn format(prefix: &str, error: BrokerError) -> Self {
        let end = Self::without_code(format!("{prefix}{error}"));
        match error {
            BrokerError::LostJournal { .. } => Self { code: Exit::JOURNAL_LOST, ..end },
            BrokerError::Keys { .. } => Self { code: Exit::KEYS_UNUSABLE, ..end },
            BrokerError::Unclean(_) => Self { code: Exit::UNCLEAN, ..end },
            BrokerError::Quorum(QuorumError::MembershipEnded) => Self { code: Exit::REMOVED, ..end },
            BrokerError::Quorum(QuorumError::SnapshotCorrupt { file, .. }) => {
                Self { code: Exit::SNAPSHOT_CORRUPT, file: Some(file), ..end }
            }
            BrokerError::Quorum(QuorumError::Wal(WalError::Disk { source, .. }))
                if source.kind() == ErrorKind::StorageFull =>
            {
                Self { code: Exit::WAL_FULL, ..end }
            }
            _ => end,
        }
    }
}

/// Runs one process of the broker.
pub(super) async fn run(
    index: usize,
    is_source: bool,
    state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<()>>,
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
        let config = config(&settings).map_err(|error| End::without_code(error.to_string()))?;
        let (progress, step) = watch::channel(StartStep::default());
        match norn_broker::start(config, shutdown, progress).await {
            Ok(broker) => {
                assert_eq!(
                    *step.borrow(),
                    StartStep::Done,
                    "a broker that serves has reported the end of its start"
                );
                {
                    let mut state = shared.lock();
                    state.monitor = Some(broker.monitor());
                    state.starts.push(world().elapsed());
                }
                let _relay = crate::world::mirror::start_relay();
                broker.run().await.map_err(|error| End::format("", error))
            }
            Err(BrokerError::StartCancelled) => Ok(()),
            Err(error) => Err(End::format("start: ", error)),
        }
    });
    let End { error, code, file } = match task::idle(|| "the end of the broker".into(), broker).await {
        Ok(Ok(())) => End::default(),
        Ok(Err(end)) => end,
        Err(stopped) => End::without_code(stopped.to_string()),
    };
    let mut state = state.lock();
    let at = world().elapsed();
    state.process = Process::Exited;
    state.restarts.push(at);

    // A running broker survives a full disk by using its reserve. During startup or shutdown, it may fail for lack of space.
    let served = state.monitor.is_some();
    let stops = state.told_to_stop || (state.presence != Presence::Member && code == Exit::UNCLEAN);
    let found_no_space = state.met_full_disk && (!served || stops);
    let has_left = state.presence != Presence::Member && (error.is_none() || code == Exit::REMOVED);
    let explained =
        state.disk_failed || found_no_space || has_left || (state.told_to_stop && error.is_none());
    let incarnation = state.incarnation;
    state.exits.push(Exit { broker: index, incarnation, served, at, error, code, file, explained });
    changed.send_replace(());
}

pub(super) fn config(settings: &BTreeMap<String, String>) -> Result<Config, ConfigRejected> {
    let layers = settings.iter().map(|(key, value)| Layer::new(Source::Default, key, value)).collect();
    let (config, _) = Config::from_layers(layers).map_err(|errors| {
        ConfigRejected(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    })?;
    Ok(config)
}
