//! The log levels, which clients read and change as settings of the resource BROKER_LOGGER (KIP-412).
//!
//! A logger is a target of `tracing`, with dots in place of `::`, which `kafka-configs` rejects. Its level holds for the modules below
//! it too. As in Kafka, a change lasts until the process ends.

use std::collections::BTreeMap;

use norn_core::controller::{ConfigEdit, ConfigOp, Failure};
use norn_env::sync::Mutex;
use norn_node::security::audit;
use norn_protocol::{ErrorCode, types::NodeId};
use tracing::level_filters::LevelFilter;

use super::change::word;
use crate::api::{Call, Change};

/// Kafka's name for the logger from which all others inherit.
const ROOT: &str = "root";

/// The loggers that exist even if the filter at startup does not name them: the crates, and the modules of the broker.
const CRATES: &str = "norn_broker norn_env norn_log norn_quorum";
const MODULES: &str = "api cleaner controller coordinator data_dirs groups handover health lifecycle nodes partition peers \
                       replication rpc security server share transactions";

/// Kafka's name of a level, and its filter.
type Level = (&'static str, LevelFilter);

const OFF: Level = ("OFF", LevelFilter::OFF);
const LEVELS: [Level; 7] = [
    OFF,
    ("ERROR", LevelFilter::ERROR),
    // Fatal conditions are logged at the error level.
    ("FATAL", LevelFilter::ERROR),
    ("WARN", LevelFilter::WARN),
    ("INFO", LevelFilter::INFO),
    ("DEBUG", LevelFilter::DEBUG),
    ("TRACE", LevelFilter::TRACE),
];

/// The levels that are set, by target. The root logger has the empty target.
type Levels = BTreeMap<String, Level>;

/// Lets clients change the filter of the process's log.
pub struct Loggers {
    at_start: Levels,
    /// Never locked across an await.
    present: Mutex<Levels>,
    apply: Box<dyn Fn(&str) + Send + Sync>,
}

impl Loggers {
    /// Creates the loggers. `levels` are the current filter's levels by target, where the empty target is the default. After each
    /// change, `apply` receives all levels in the form `info,norn_log=debug`.
    pub fn new(
        levels: impl IntoIterator<Item = (String, LevelFilter)>,
        apply: impl Fn(&str) + Send + Sync + 'static,
    ) -> Loggers {
        let named = |filter| LEVELS.into_iter().find(|(_, of)| *of == filter).unwrap_or(OFF);
        let mut at_start: Levels =
            levels.into_iter().map(|(target, filter)| (target, named(filter))).collect();
        // The audit log's level is pinned, so that a client cannot hide its own changes.
        at_start.insert(audit::TARGET.to_owned(), inherited(&at_start, audit::TARGET));
        Loggers { present: Mutex::new(at_start.clone()), at_start, apply: Box::new(apply) }
    }

    /// Each logger with the level in effect.
    pub(in crate::api) fn describe(&self) -> BTreeMap<String, &'static str> {
        let present = self.present.lock();
        let modules = MODULES.split(' ').map(|module| format!("norn_broker::{module}"));
        let named =
            self.at_start.keys().map(String::as_str).filter(|name| !["", audit::TARGET].contains(name));
        let names = CRATES.split(' ').chain(named).chain([ROOT]).map(str::to_owned).chain(modules);
        names.map(|name| (name.replace("::", "."), inherited(&present, &target(&name)).0)).collect()
    }

    /// Applies all edits or none. A deletion restores the level from startup.
    pub(in crate::api) fn alter(
        &self,
        call: &Call,
        edits: &[ConfigEdit],
        validate_only: bool,
    ) -> Result<(), Failure> {
        let loggers = self.describe();
        let check = |edit: &ConfigEdit| {
            if loggers.contains_key(&edit.name) {
                Ok((edit.name.clone(), level_of(edit)?))
            } else {
                Err(Failure {
                    code: ErrorCode::InvalidConfig,
                    message: format!("Logger {} does not exist!", word(&edit.name)),
                })
            }
        };
        let wanted = edits.iter().map(check).collect::<Result<BTreeMap<_, _>, Failure>>()?;
        if validate_only || wanted.is_empty() {
            return Ok(());
        }

        let mut change = Change::new(&call.client, "alter the log levels");
        let mut present = self.present.lock();
        for (name, level) in &wanted {
            match level.or_else(|| self.at_start.get(&target(name)).copied()) {
                Some(level) => present.insert(target(name), level),
                None => present.remove(&target(name)),
            };
            change.add(
                level.map_or_else(|| format!("delete {name}"), |(level, _)| format!("set {name}={level}")),
            );
        }

        let directives = present.iter().map(|(target, (_, filter))| match target.as_str() {
            "" => filter.to_string(),
            _ => format!("{target}={filter}"),
        });
        (self.apply)(&directives.into_iter().collect::<Vec<_>>().join(","));
        change.end_with(Ok(()))
    }
}

/// Checks that the resource names this broker, which knows only its own loggers.
pub(in crate::api) fn check_broker(name: &str, node: NodeId) -> Result<(), Failure> {
    if name.parse() == Ok(node.0) {
        return Ok(());
    }
    let message = format!("Unexpected broker id, expected {node} but received {}", word(name));
    Err(Failure { code: ErrorCode::InvalidRequest, message })
}

fn target(logger: &str) -> String {
    if logger == ROOT { String::new() } else { logger.replace('.', "::") }
}

/// Returns the effective level of `target`. The longest matching prefix wins, which is the last match in the map's order.
fn inherited(levels: &Levels, target: &str) -> Level {
    levels.iter().rfind(|(prefix, _)| target.starts_with(*prefix)).map_or(OFF, |(_, level)| *level)
}

/// The level that an edit sets; `None` for a deletion.
fn level_of(edit: &ConfigEdit) -> Result<Option<Level>, Failure> {
    let ConfigEdit { name, op, value } = edit;
    let invalid =
        |message: &str| Err(Failure { code: ErrorCode::InvalidRequest, message: message.to_owned() });
    match op {
        ConfigOp::Delete if name == ROOT => {
            invalid("The level of the root logger cannot be deleted: set another one.")
        }
        ConfigOp::Delete => Ok(None),
        ConfigOp::Append | ConfigOp::Subtract => invalid("The level of a logger can only be set or deleted."),
        ConfigOp::Set => {
            LEVELS.into_iter().find(|(level, _)| value.as_deref() == Some(*level)).map(Some).ok_or_else(
                || {
                    let valid = LEVELS.map(|(level, _)| level).join(", ");
                    Failure {
                        code: ErrorCode::InvalidConfig,
                        message: format!("The level of {name} must be one of {valid}."),
                    }
                },
            )
        }
    }
}
