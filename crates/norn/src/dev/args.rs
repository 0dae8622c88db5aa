//! The flags of `norn dev`.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand, value_parser};

use super::control::FaultArgs;
use super::error::DevError;
use super::faults::{Choice, Kind, MILLIS_MAX};
use super::report::FindingKind;
use super::seeds;
use crate::topic::initial::{self, InitialTopic};

pub(crate) const HELP: &str = "\
COMMAND finds the cluster in KAFKA_BOOTSTRAP_SERVERS, and the control port in
NORN_DEV_URL. Its exit status becomes that of `norn dev`. Without a command,
both variables are printed, and the cluster runs until Ctrl-C.

Examples:
  norn dev                                   one node on 127.0.0.1:9092
  norn dev --nodes 3 --topic orders:6 -- pytest
  norn dev --nodes 3 --faults --seeds 1..51 -- ./my-test
  norn dev --nodes 3 --faults --seed 7 -- ./my-test
  norn dev --nodes 3 --seeds 1..21 --app ./my-service --crash -- ./my-test";

const KAFKA_PORT: u16 = 9092;
/// A drawn seed is short enough to type.
const DRAWN_SEEDS: u64 = 1_000_000;
const MILLIS_PER_SECOND: u64 = 1_000;
const OUTAGE_SECONDS_MAX: u64 = MILLIS_MAX / MILLIS_PER_SECOND;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_value_name = "SUBCOMMAND")]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(super) subcommand: Option<DevCommand>,
    #[command(flatten)]
    pub(super) run: RunArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum DevCommand {
    /// Inject a fault into a running `norn dev`
    Fault(FaultArgs),
}

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// Number of nodes, 1 to 5
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = value_parser!(u16).range(1..=5))]
    pub nodes: u16,
    /// Create a topic, in addition to those in KAFKA_CREATE_TOPICS; may be repeated
    #[arg(long = "topic", value_name = "NAME[:PARTITIONS[:REPLICAS[:POLICY]]]", value_delimiter = ',')]
    pub topics: Vec<InitialTopic>,
    /// Port of the first node, which the others follow; 0 takes free ports [default: 9092, or 0 with a command]
    #[arg(long)]
    port: Option<u16>,
    /// IP address on which to listen for clients
    #[arg(long, env = "NORN_DEV_HOST", default_value = "127.0.0.1", value_parser = ip_address)]
    pub host: IpAddr,
    /// Name or address by which clients reach the nodes [default: as --host, or localhost for 0.0.0.0]
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    advertised_host: Option<String>,
    /// Address of the control port, which has no login [default: a free port of 127.0.0.1]
    #[arg(long, value_name = "[HOST:]PORT", value_parser = control_address)]
    control: Option<SocketAddr>,
    /// Keep the data and the nodes' logs in this directory, and continue with the data that it has
    #[arg(long, value_name = "DIR", conflicts_with = "seeds")]
    pub data: Option<PathBuf>,
    /// Change a setting of all nodes; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Inject the faults of a seed, by default a random one
    #[arg(long)]
    faults: bool,
    /// The seed that chooses the faults; implies --faults
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the command with each seed from FROM up to but without TO, until one fails; implies --faults
    #[arg(long, value_name = "FROM..TO", value_parser = seeds::range, requires = "command")]
    pub seeds: Option<Range<u64>>,
    /// Continue after a failed seed, and print a summary at the end
    #[arg(long, requires = "seeds", conflicts_with = "seed")]
    pub keep_going: bool,
    /// Remove a kind of fault from each seed; may be repeated
    #[arg(long = "exclude-fault", value_name = "KIND", value_delimiter = ',')]
    excluded_faults: Vec<Kind>,
    /// Add an outage of this length to each seed, up to 600 s. Choose more than your clients' timeouts
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u64).range(1..=OUTAGE_SECONDS_MAX))]
    outage: Option<u64>,
    /// Run this shell command as the application under test, while COMMAND checks its results
    #[arg(long, value_name = "SHELL_COMMAND", value_parser = OsStringValueParser::new().try_map(shell_command))]
    pub app: Option<OsString>,
    /// Kill the application at requests that the seed chooses, and restart it
    #[arg(long, requires = "app")]
    pub crash: bool,
    /// Restart the application at most this number of times per run after it exits with an error
    #[arg(long, value_name = "COUNT", default_value_t = 3, requires = "app")]
    pub restarts: u32,
    /// Start COMMAND only after the application has exited with status 0
    #[arg(long, requires_all = ["app", "command"])]
    pub wait_for_app: bool,
    /// Fail if the report has a finding
    #[arg(long)]
    pub strict: bool,
    /// Report findings of this kind without failing --strict; may be repeated
    #[arg(long = "allow-finding", value_name = "KIND", value_delimiter = ',', requires = "strict")]
    pub allowed_findings: Vec<FindingKind>,
    /// Fail if the report is incomplete, or has checked nothing
    #[arg(long)]
    pub require_coverage: bool,
    /// Write the results as JUnit XML, with one test case per seed
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Print each report to standard output, as a line of JSON
    #[arg(long)]
    pub json: bool,
    /// End each run of the command after this time, and fail
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..), requires = "command")]
    pub timeout: Option<u32>,
    /// Catches a command without `--`, so that the error can name the fix
    #[arg(hide = true, value_name = "COMMAND", value_parser = misplaced_command)]
    _misplaced: Option<String>,
    /// The program to run against the cluster, with its arguments
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

impl RunArgs {
    /// Adds the topics of the variable after those of the flags, which therefore win.
    pub fn add_topics_of_environment(&mut self) -> Result<(), DevError> {
        let list = std::env::var_os("KAFKA_CREATE_TOPICS").unwrap_or_default();
        self.topics.extend(initial::parse_list(&list.to_string_lossy())?);
        Ok(())
    }

    /// Checks the combinations of flags that clap cannot.
    pub fn check(&self) -> Result<(), DevError> {
        self.check_choice()?;
        if self.first_port().checked_add(self.nodes - 1).is_none() {
            return Err(DevError::PortRange { nodes: self.nodes });
        }
        for topic in &self.topics {
            let replicas = topic.replicas.map_or(1, i16::unsigned_abs);
            if replicas > self.nodes {
                return Err(DevError::Replicas { topic: topic.name.clone(), replicas, nodes: self.nodes });
            }
        }
        Ok(())
    }

    fn check_choice(&self) -> Result<(), DevError> {
        let changes_of_seed = [
            ("--crash", self.crash),
            ("--outage", self.outage.is_some()),
            ("--exclude-fault", !self.excluded_faults.is_empty()),
        ];
        for (flag, is_given) in changes_of_seed {
            if is_given && !self.is_seeded() {
                return Err(DevError::NoSeed(flag));
            }
        }

        let choice = self.choice();
        if self.crash && !choice.allows_a_crash() {
            return Err(DevError::AllExcluded("--crash"));
        }
        if self.outage.is_some() && !choice.allows_an_outage() {
            return Err(DevError::AllExcluded("--outage"));
        }
        Ok(())
    }

    pub fn choice(&self) -> Choice {
        let outage_ms = self.outage.map(|seconds| seconds * MILLIS_PER_SECOND);
        Choice { excluded: self.excluded_faults.clone(), has_crashes: self.crash, outage_ms }
    }

    /// The port of the first node; 0 if all nodes take free ones.
    pub fn first_port(&self) -> u16 {
        self.port.unwrap_or(if self.command.is_empty() { KAFKA_PORT } else { 0 })
    }

    pub fn control(&self) -> SocketAddr {
        self.control.unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
    }

    pub fn advertised_host(&self) -> String {
        match &self.advertised_host {
            Some(host) => host.clone(),
            None if self.host.is_unspecified() => "localhost".to_owned(),
            None => self.host.to_string(),
        }
    }

    pub fn is_seeded(&self) -> bool {
        self.faults || self.seed.is_some() || self.seeds.is_some()
    }

    /// The seed of a run without `--seeds`, if that run has scheduled faults.
    pub fn single_seed(&self) -> Option<u64> {
        if self.faults && self.seed.is_none() {
            return Some(norn_env::rand::below(DRAWN_SEEDS));
        }
        self.seed
    }
}

fn misplaced_command(_word: &str) -> Result<String, &'static str> {
    Err("put -- before the command, as in `norn dev -- pytest`")
}

fn shell_command(text: OsString) -> Result<OsString, &'static str> {
    if text.to_string_lossy().trim().is_empty() {
        return Err("expected a command line, such as --app 'python service.py'");
    }
    Ok(text)
}

fn ip_address(text: &str) -> Result<IpAddr, &'static str> {
    if text == "localhost" {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    text.trim_matches(['[', ']']).parse().map_err(|_| "expected an IP address, such as 127.0.0.1 or 0.0.0.0")
}

fn host_name(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    match text.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Err("expected an address to which clients can connect"),
        Err(_) if !is_name => Err("expected a host name or an IP address, without a port"),
        _ => Ok(text.to_owned()),
    }
}

fn control_address(text: &str) -> Result<SocketAddr, &'static str> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("localhost", text));
    let port = port.parse().map_err(|_| "expected PORT or HOST:PORT, with a port of 0 to 65535")?;
    Ok(SocketAddr::new(ip_address(host)?, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_port_is_on_loopback_unless_it_has_a_host() {
        for (text, expected) in [("80", "127.0.0.1:80"), ("0.0.0.0:80", "0.0.0.0:80"), ("[::1]:0", "[::1]:0")]
        {
            assert_eq!(control_address(text).unwrap().to_string(), expected);
        }
        for text in ["", ":80", "65536", "127.0.0.1"] {
            assert!(control_address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_advertised_host_is_one_name_or_address() {
        for text in ["kafka_1.test", "127.0.0.1", "::1"] {
            assert_eq!(host_name(text).unwrap(), text);
        }
        for text in ["", "0.0.0.0", "kafka:9092", "a,b"] {
            assert!(host_name(text).is_err(), "{text}");
        }
    }
}
