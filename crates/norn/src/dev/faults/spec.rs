//! The description of a fault, which JSON, flags and seeds share, and its validation. Pure.

use std::fmt;

use clap::{Args, ValueEnum};
use norn_env::clock::Duration;
use serde::{Deserialize, Serialize};

/// The limit of a fault's duration, and of a delay.
pub const MILLIS_MAX: u64 = 600_000;
const DEFAULT_DELAY_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A request takes effect, but its connection closes before the response
    LoseResponse,
    /// Partitions get other leaders
    MoveLeader,
    /// Groups and transactions get other coordinators
    MoveCoordinator,
    /// A node stops cleanly, and starts again
    RestartNode,
    /// A node is killed, and starts again
    KillNode,
    /// A leader is killed with records that it has not replicated
    KillLeader,
    /// A node does nothing for a while
    FreezeNode,
    /// A member of a group loses its session
    ExpireMember,
    /// A commit takes effect, but its response is lost and its member expires
    ExpireAfterCommit,
    /// Another member joins a group, and leaves again
    Rebalance,
    /// A transaction's records are rejected until it is aborted
    FailTransaction,
    /// Responses are late
    SlowResponses,
    /// Producers and consumers are throttled, as by a quota
    Throttle,
    /// Records with acks=all get NOT_ENOUGH_REPLICAS
    TooFewReplicas,
    /// The application of --app is killed, and its request is dropped
    Crash,
    /// A request takes effect, and the application of --app is killed before the response
    CrashAfterRequest,
}

impl Kind {
    /// Whether the fault changes nodes or leaders.
    pub fn is_of_cluster(self) -> bool {
        self.nodes_min() > 1 || matches!(self, Kind::RestartNode | Kind::KillNode | Kind::FreezeNode)
    }

    pub fn is_of_group(self) -> bool {
        matches!(self, Kind::ExpireMember | Kind::ExpireAfterCommit | Kind::Rebalance)
    }

    pub fn is_crash(self) -> bool {
        matches!(self, Kind::Crash | Kind::CrashAfterRequest)
    }

    pub fn loses_response(self) -> bool {
        matches!(self, Kind::LoseResponse | Kind::ExpireAfterCommit | Kind::CrashAfterRequest)
    }

    /// Whether one of two faults must wait for the other to heal. Two nodes down would be an outage, and not a failover.
    pub fn excludes(self, other: Kind) -> bool {
        (self.is_of_cluster() && other.is_of_cluster()) || (self.is_of_group() && other.is_of_group())
    }

    pub fn nodes_min(self) -> usize {
        match self {
            Kind::MoveLeader | Kind::MoveCoordinator | Kind::KillLeader => 2,
            _ => 1,
        }
    }

    /// The fault that a seed uses in the place of this one.
    pub fn fitted_to(self, node_count: usize) -> Kind {
        if node_count < self.nodes_min() { Kind::KillNode } else { self }
    }

    /// The requests that suit the fault, with the default first. Empty if it needs no request, and suits all.
    fn requests(self) -> &'static [Api] {
        match self {
            Kind::LoseResponse => Api::value_variants(),
            Kind::KillLeader | Kind::FailTransaction => &[Api::Produce],
            Kind::ExpireMember | Kind::Rebalance => &[Api::Heartbeat, Api::Fetch, Api::OffsetCommit],
            Kind::ExpireAfterCommit => &[Api::OffsetCommit],
            Kind::CrashAfterRequest => {
                &[Api::OffsetCommit, Api::Produce, Api::Fetch, Api::EndTxn, Api::Heartbeat]
            }
            _ => &[],
        }
    }

    fn default_duration_ms(self) -> Option<u64> {
        match self {
            Kind::RestartNode | Kind::KillNode | Kind::KillLeader => Some(500),
            // The controller fences a node after two silent seconds.
            Kind::FreezeNode => Some(3_000),
            Kind::SlowResponses | Kind::Throttle | Kind::TooFewReplicas => Some(1_000),
            _ => None,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("every kind has a name");
        formatter.write_str(value.get_name())
    }
}

/// The requests that faults count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Api {
    Produce,
    /// Only a fetch that returns records
    Fetch,
    /// Also TxnOffsetCommit
    OffsetCommit,
    EndTxn,
    /// Also ConsumerGroupHeartbeat
    Heartbeat,
}

/// The kinds of producers that a fault can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Producers {
    NotIdempotent,
    AcksOne,
}

#[derive(Args, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    /// What goes wrong
    pub fault: Kind,
    /// Strike at a request of this kind
    #[arg(long, ignore_case = true)]
    pub request: Option<Api>,
    /// Let this number of those requests pass first
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    #[serde(default)]
    pub after: u64,
    /// Strike only this node, and count only its requests
    #[arg(long, value_name = "ID")]
    pub node: Option<i32>,
    /// Count only the requests with this client.id
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// Count only the requests of this group's members
    #[arg(long)]
    pub group: Option<String>,
    /// Count only the Produce requests of such producers
    #[arg(long)]
    pub producers: Option<Producers>,
    /// Let the member hear of its group's fault right after it has got records
    #[arg(long)]
    #[serde(default)]
    pub sudden: bool,
    /// How long the fault lasts
    #[arg(long, value_name = "MS")]
    pub duration_ms: Option<u64>,
    /// The delay of each slow or throttled response
    #[arg(long, value_name = "MS")]
    pub delay_ms: Option<u64>,
}

/// Why a fault cannot be armed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("{0} needs another node to take over: start norn dev with --nodes 3")]
    SingleNode(Kind),
    #[error("there is no node {node}: use one of {nodes:?}")]
    UnknownNode { node: i32, nodes: Vec<i32> },
    #[error("{fault} cannot strike at that request: use one of {suitable:?}")]
    UnsuitableRequest { fault: Kind, suitable: &'static [Api] },
    #[error("`{field}` needs `request` to be {requests}")]
    NeedsRequest { field: &'static str, requests: &'static str },
    #[error("{fault} has no `{field}`: leave it out")]
    UnusedField { fault: Kind, field: &'static str },
    #[error("`duration_ms` and `delay_ms` may be at most {MILLIS_MAX}")]
    TooLong,
    #[error("too-few-replicas rejects only records with acks=all: leave `producers` out")]
    UnaffectedProducers,
    #[error("{0} needs an application to kill: start norn dev with --app COMMAND")]
    NoApp(Kind),
}

impl Spec {
    /// A fault that lets `after` requests pass, and is injected at the next one.
    pub fn at(fault: Kind, request: Api, after: u64) -> Spec {
        Spec {
            fault,
            request: Some(request),
            after,
            node: None,
            client: None,
            group: None,
            producers: None,
            sudden: false,
            duration_ms: None,
            delay_ms: None,
        }
    }

    /// Checks that the fault can be injected into a cluster of these nodes, and fills in its default request.
    pub fn validated(mut self, nodes: &[i32]) -> Result<Spec, SpecError> {
        let fault = self.fault;
        if nodes.len() < fault.nodes_min() {
            return Err(SpecError::SingleNode(fault));
        }
        if let Some(node) = self.node.filter(|node| !nodes.contains(node)) {
            return Err(SpecError::UnknownNode { node, nodes: nodes.to_vec() });
        }

        let suitable = fault.requests();
        if let Some(default) = suitable.first() {
            let request = *self.request.get_or_insert(*default);
            if !suitable.contains(&request) {
                return Err(SpecError::UnsuitableRequest { fault, suitable });
            }
        }
        self.check_filters()?;
        self.check_times()?;
        Ok(self)
    }

    fn check_filters(&self) -> Result<(), SpecError> {
        let needs = |field, requests| Err(SpecError::NeedsRequest { field, requests });
        if self.after > 0 && self.request.is_none() {
            return needs("after", "set");
        }
        if self.client.is_some() && self.request.is_none() {
            return needs("client", "set");
        }
        if self.group.is_some() && matches!(self.request, None | Some(Api::Produce | Api::EndTxn)) {
            return needs("group", "Heartbeat, Fetch or OffsetCommit");
        }
        if self.sudden && !matches!(self.fault, Kind::ExpireMember | Kind::Rebalance) {
            return Err(SpecError::UnusedField { fault: self.fault, field: "sudden" });
        }
        if self.sudden && self.request != Some(Api::Fetch) {
            return needs("sudden", "Fetch");
        }
        if self.producers.is_some() && self.request != Some(Api::Produce) {
            return needs("producers", "Produce");
        }
        if self.producers.is_some() && self.fault == Kind::FailTransaction {
            return Err(SpecError::UnusedField { fault: self.fault, field: "producers" });
        }
        if self.producers == Some(Producers::AcksOne) && self.fault == Kind::TooFewReplicas {
            return Err(SpecError::UnaffectedProducers);
        }
        Ok(())
    }

    fn check_times(&self) -> Result<(), SpecError> {
        let fault = self.fault;
        if self.duration_ms.is_some() && fault.default_duration_ms().is_none() {
            return Err(SpecError::UnusedField { fault, field: "duration_ms" });
        }
        if self.delay_ms.is_some() && !matches!(fault, Kind::SlowResponses | Kind::Throttle) {
            return Err(SpecError::UnusedField { fault, field: "delay_ms" });
        }
        if self.duration_ms.max(self.delay_ms) > Some(MILLIS_MAX) {
            return Err(SpecError::TooLong);
        }
        Ok(())
    }

    pub fn covers(&self, node: i32) -> bool {
        self.node.is_none_or(|selected| selected == node)
    }

    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.duration_ms.or(self.fault.default_duration_ms()).unwrap_or(0))
    }

    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms.unwrap_or(DEFAULT_DELAY_MS))
    }
}
