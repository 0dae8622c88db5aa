//! Starts the process of a node, and reads its log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::data;
use super::settings::{self, Addresses};
use crate::dev::process::{Child, Children};
use crate::output::printable;

/// How much of a node's log an error shows.
const LOG_END_BYTES: u64 = 16 * 1024;
const LOG_END_LINES: usize = 20;

pub struct Launcher {
    pub program: PathBuf,
    pub directory: PathBuf,
    /// The arguments of `--set`.
    pub overrides: Vec<String>,
    pub children: Children,
}

impl Launcher {
    pub(super) fn launch(&self, node: &Addresses, all: &[Addresses]) -> io::Result<Child> {
        let mut command = Command::new(&self.program);
        command.arg("serve");
        for setting in settings::of_node(node, all, &self.directory, &self.overrides) {
            command.arg(format!("--set={setting}"));
        }
        for (name, _) in std::env::vars_os() {
            if configures_a_broker(&name.to_string_lossy()) {
                command.env_remove(name);
            }
        }

        let log = File::options().create(true).append(true).open(self.log_path(node.id))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        self.children.spawn(command)
    }

    /// The last lines of a node's log, for an error. A temporary file is gone by the time that the user reads that error.
    pub(super) fn log_end(&self, id: i32) -> String {
        let text = self.read_log_end(id).unwrap_or_else(|error| format!("(unreadable: {error})"));
        let skipped = text.lines().count().saturating_sub(LOG_END_LINES);
        let lines: Vec<String> = text.lines().skip(skipped).map(printable).collect();
        format!("The log of node {id} ends with:\n  {}", lines.join("\n  "))
    }

    fn read_log_end(&self, id: i32) -> io::Result<String> {
        let mut file = File::open(self.log_path(id))?;
        let start = file.metadata()?.len().saturating_sub(LOG_END_BYTES);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(LOG_END_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn log_path(&self, id: i32) -> PathBuf {
        data::of_node(&self.directory, id).with_extension("log")
    }
}

/// Whether `norn serve` would take a setting from this variable. Around `norn dev` it is meant for the application, or another broker.
fn configures_a_broker(variable: &str) -> bool {
    if variable == "NORN_LOG" || variable.starts_with("NORN_TEST_") {
        return false;
    }
    variable.starts_with("KAFKA_")
        || variable.starts_with("NORN_")
        || ["CLUSTER_ID", "BROKER_ID_COMMAND"].contains(&variable)
}
