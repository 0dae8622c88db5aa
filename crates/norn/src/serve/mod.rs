//! `norn serve`: reads the settings, runs a broker, and returns an exit status.

// This module uses the operating system directly for files, HTTP and host names. The broker uses `norn-env`.
#![allow(clippy::disallowed_methods, reason = "the simulation does not run this module")]

mod access;
mod former_directory;
mod host;
mod http;
mod http_listener;
mod log_queue;
mod logging;
mod node;
mod owner;
mod panics;
mod runtime;
pub(crate) mod signals;
mod status_page;
mod topics;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

pub use logging::LogFormat;
use node::NodeError;
use norn_broker::Loggers;
use norn_config::{Config, Layer, review_escapes, review_overridden, review_variables, with_image_variables};
use norn_env::descriptors::{self, Raised};
use norn_env::task;

use crate::cli::{ServeArgs, print_error};
use crate::settings::{self, SettingsError};

/// The exit status for an invalid configuration, and for a refusal that a restart cannot resolve. Any other failure of the broker has the status 1.
const INVALID_CONFIG: u8 = 2;

/// How long the tasks of a node that has stopped may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the settings and runs a broker until a signal stops it.
pub fn run(args: &ServeArgs) -> ExitCode {
    in_process(args, serve)
}

/// Reads a node's settings, sets up logging, raises the open-file limit, and then runs `command` with the settings.
pub fn with_settings(args: &ServeArgs, command: impl FnOnce(Config) -> ExitCode) -> ExitCode {
    in_process(args, |config, _| command(config))
}

fn in_process(args: &ServeArgs, command: impl FnOnce(Config, Loggers) -> ExitCode) -> ExitCode {
    signals::ignore_hangup();
    let (config, warnings) = match load(args) {
        Ok(loaded) => loaded,
        Err(errors) => {
            for error in &errors {
                print_error(error);
            }
            return ExitCode::from(INVALID_CONFIG);
        }
    };
    owner::hide_new_files();
    let as_owner = match owner::write_as_owner(&config.storage.log_dirs) {
        Ok(line) => line,
        Err(error) => {
            print_error(&error.to_string());
            return ExitCode::FAILURE;
        }
    };
    let loggers = match logging::start(args.log_format) {
        Ok(loggers) => loggers,
        Err(error) => {
            print_error(&error.to_string());
            return ExitCode::from(INVALID_CONFIG);
        }
    };
    panics::abort_on_panic();
    for warning in warnings.into_iter().chain(as_owner) {
        tracing::warn!("{warning}");
    }
    raise_descriptor_limit();
    if let Err(error) = descriptors::check_limit(config.storage.log_dirs.len()) {
        logging::flush();
        print_error(&error.to_string());
        return ExitCode::FAILURE;
    }

    let status = command(config, loggers);
    logging::flush();
    status
}

fn serve(config: Config, loggers: Loggers) -> ExitCode {
    start_watchdog();
    let threads = config.threads().workers;
    if threads < task::threads() {
        tracing::warn!(
            "num.network.threads={threads} limits request handling and replication to that many of the {} \
             cores; without the setting, this node would use {} threads",
            task::cores(),
            task::threads()
        );
    }

    let dirs = &config.storage.log_dirs;
    let denied: Vec<String> = dirs.iter().filter_map(|dir| access::advice(dir)).collect();
    // If some directories are accessible, the node may start without the others, so warn about them now.
    if denied.len() < dirs.len() {
        for advice in &denied {
            tracing::warn!("{advice}");
        }
    }

    let node = task::supervised("node", node::run(config, loggers));
    let ended = runtime::run(threads, SHUTDOWN_TIMEOUT, node).map_err(NodeError::Runtime).flatten();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if denied.is_empty() {
                tracing::error!("{error}");
            } else {
                tracing::error!("{error}; {}", denied.join("; "));
            }
            match error {
                NodeError::Broker(error) if error.needs_other_settings() => ExitCode::from(INVALID_CONFIG),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Starts a watchdog that logs the stack of any task that blocks its thread. `/debug/waits` may not respond in that situation.
fn start_watchdog() {
    let started = norn_env::watchdog::start(|age, stack| {
        tracing::warn!(
            "a task has not yielded for {age:?}, and delays the others on its thread. Unless the machine is overloaded, this is a bug: \
             please report it. Its stack:\n{stack}"
        );
    });
    if let Err(error) = started {
        tracing::warn!(
            "could not start the watchdog, so tasks that block their threads are not reported: {error}"
        );
    }
}

/// Raises the open-file limit to the maximum, to leave enough file descriptors for connections and the segment file cache.
fn raise_descriptor_limit() {
    match descriptors::raise_limit() {
        Ok(Raised { from, to }) => tracing::info!("up to {to} open files (the limit was {from})"),
        Err(error) => tracing::warn!(
            "could not raise the limit of open files (ulimit -n), which limits connections and open segments: {error}"
        ),
    }
}

/// Loads the configuration. Returns it with its warnings, or returns all errors.
fn load(args: &ServeArgs) -> Result<(Config, Vec<String>), Vec<String>> {
    let variables = settings::own_variables(std::env::vars_os());
    let layers = layers(args).map_err(|error| vec![error.to_string()])?;
    let layers =
        with_image_variables(layers, &variables, &|path| std::fs::read(path)).map_err(|error| vec![error])?;
    let mut layers = settings::resolve_placeholders(layers).map_err(|error| vec![error.to_string()])?;
    layers.extend(settings::kafka_opts::jaas_file(&layers));
    let (mut config, warnings) = Config::from_layers(layers.clone())
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    config.set_host_name(&host::name());
    config.set_platform(crate::stores::PLATFORM);
    former_directory::check(&config).map_err(|error| vec![error])?;
    let unread = review_variables(&config, &variables)?;
    let overridden = review_overridden(&config, &layers)?;
    let of_topics = topics::review(&config)?;
    let of_variables = overridden.into_iter().chain(unread).chain(review_escapes(&variables));
    Ok((config, warnings.iter().map(ToString::to_string).chain(of_variables).chain(of_topics).collect()))
}

fn layers(args: &ServeArgs) -> Result<Vec<Layer>, SettingsError> {
    let mut layers = match &args.config {
        Some(path) => file_layers(path)?,
        None => Vec::new(),
    };
    layers.extend(settings::from_environment(std::env::vars_os())?);
    let node_id = args.node_id.map(|id| format!("node.id={id}"));
    let voters = args.cluster.as_ref().map(|voters| format!("controller.quorum.voters={voters}"));
    let set: Vec<String> = node_id.into_iter().chain(voters).chain(args.set.iter().cloned()).collect();
    layers.extend(settings::from_arguments(&set)?);
    Ok(layers)
}

fn file_layers(path: &Path) -> Result<Vec<Layer>, SettingsError> {
    let name = path.display().to_string();
    match std::fs::read(path) {
        Ok(content) => settings::from_file(&name, &content),
        Err(source) => Err(SettingsError::Read { path: name, source }),
    }
}
