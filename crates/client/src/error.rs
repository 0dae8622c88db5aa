//! The errors of the client and its commands, with advice on how to solve them.

use std::io;

use norn_env::clock::Duration;
use norn_protocol::batch::RecordError;
use norn_protocol::client::ResponseError;
use norn_protocol::frame::FrameError;
use norn_protocol::response::EncodeError;
use norn_protocol::{ApiKey, ErrorCode};

use super::login::LoginError;
use super::properties::ClientSettingsError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{address:?} is not an address: use host:port, such as 127.0.0.1:9092")]
    Address { address: String },
    #[error("could not resolve the host {host}: {source}")]
    Resolve { host: String, source: io::Error },
    #[error("could not connect to {address}: {}{}", reason(source), advice(source))]
    Connect { address: String, source: io::Error },
    #[error("lost the connection to {address}: {}", reason(source))]
    Lost { address: String, source: io::Error },
    #[error("{address} closed the connection")]
    Closed { address: String },
    /// The broker closed a connection before it had served a request, which suggests that the client's settings do not match its
    /// listener.
    #[error("{address} closed the connection; {advice}")]
    NotAdmitted { address: String, advice: &'static str },
    #[error("{path}: {source}")]
    Settings { path: String, source: Box<ClientSettingsError> },
    #[error(
        "TLS with {address} failed: {source}. In --command-config, ssl.truststore.location names the \
         trusted certificate authorities, and ssl.keystore.location this client's key"
    )]
    Tls { address: String, source: io::Error },
    #[error("could not log in at {address}: {source}")]
    Login { address: String, source: Box<LoginError> },
    #[error("{address} did not respond to {to} within {:.0} s", waited.as_secs_f64())]
    Silent { address: String, to: String, waited: Duration },
    #[error("{address} does not respond, and the cluster no longer lists broker {id}")]
    Unlisted { address: String, id: i32 },
    #[error("{address} did not send a Kafka response: {source}; is it the PLAINTEXT listener of a broker?")]
    Frame { address: String, source: FrameError },
    #[error("{address} sent a malformed {api:?} response: {source}")]
    Response { address: String, api: ApiKey, source: ResponseError },
    #[error("{address} sent the response to request {received} instead of {expected}")]
    OutOfOrder { address: String, received: i32, expected: i32 },
    #[error("{address} and this client have no common version of {api:?}")]
    Unsupported { address: String, api: ApiKey },
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Records(#[from] RecordError),
    /// The broker's response contains an error.
    #[error("{}: {}", printable(what), printable(&explanation(*code, message)))]
    Rejected { what: String, code: ErrorCode, message: Option<String> },
    #[error("{}: not authorized ({code:?}): {grant}", printable(what))]
    Denied { what: String, code: ErrorCode, grant: String },
    #[error("gave up after {seconds} s: {last}")]
    GaveUp { seconds: u64, last: Box<ClientError> },
    #[error("{}", problems.join("\nerror: "))]
    Unhealthy { problems: Vec<String> },
    #[error("the cluster's metadata does not contain broker {0}")]
    UnknownBroker(i32),
    /// A command for several items failed for some of them. `output` is the output for the items that succeeded.
    #[error("{}", errors.join("\nerror: "))]
    Partial { output: String, errors: Vec<String> },
}

impl ClientError {
    /// The output of a command for several items, or [`ClientError::Partial`] if there are errors.
    pub fn partial(output: String, errors: Vec<ClientError>) -> Result<String, ClientError> {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        if errors.is_empty() { Ok(output) } else { Err(ClientError::Partial { output, errors }) }
    }

    /// Converts the error code and message of a response. `what` is the beginning of the resulting error message.
    pub fn check(what: impl FnOnce() -> String, code: i16, message: Option<&str>) -> Result<(), ClientError> {
        match ErrorCode::try_from_code(code) {
            None => Ok(()),
            Some(code) => {
                let message = message.filter(|text| !text.is_empty()).map(str::to_owned);
                Err(ClientError::Rejected { what: what(), code, message })
            }
        }
    }

    /// The broker's error code, if it has answered.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            ClientError::Rejected { code, .. } | ClientError::Denied { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// The broker that has left a request unanswered, if that is the error.
    pub fn silent_broker(&self) -> Option<&str> {
        match self {
            ClientError::Silent { address, .. } | ClientError::Unlisted { address, .. } => {
                Some(address.as_str())
            }
            _ => None,
        }
    }

    /// Whether a retry may succeed, also with another broker after a failover.
    pub fn is_transient(&self) -> bool {
        match self {
            ClientError::Resolve { .. }
            | ClientError::Connect { .. }
            | ClientError::Lost { .. }
            | ClientError::Closed { .. }
            | ClientError::NotAdmitted { .. }
            | ClientError::Silent { .. }
            | ClientError::Unlisted { .. }
            | ClientError::UnknownBroker(_) => true,
            ClientError::Login { source, .. } => source.is_transient(),
            ClientError::Rejected { code, .. } => {
                code.is_retriable() || *code == ErrorCode::ConcurrentTransactions
            }
            _ => false,
        }
    }

    /// Stores this error in `worst` if that is empty, or if it holds a transient error and this one is permanent.
    pub fn keep_in(self, worst: &mut Option<ClientError>) {
        if worst.as_ref().is_none_or(|kept| kept.is_transient() && !self.is_transient()) {
            *worst = Some(self);
        }
    }

    /// Whether a retry may succeed, since a broker or coordinator is still starting, or has just been replaced.
    pub fn is_temporary(&self) -> bool {
        use ErrorCode::{
            CoordinatorLoadInProgress, CoordinatorNotAvailable, LeaderNotAvailable, NotCoordinator,
            OffsetNotAvailable,
        };
        let ClientError::Rejected { code, .. } = self else {
            return matches!(self, ClientError::Unlisted { .. });
        };
        matches!(
            code,
            CoordinatorLoadInProgress
                | CoordinatorNotAvailable
                | LeaderNotAvailable
                | NotCoordinator
                | OffsetNotAvailable
        )
    }
}

/// Makes a text safe to print. Clients choose names and ids, so their control characters must not reach a terminal.
pub fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() { printable.extend(c.escape_default()) } else { printable.push(c) }
    }
    printable
}

/// Describes an I/O error, without the operating system's error number for common kinds.
fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset".to_owned(),
        io::ErrorKind::TimedOut => "timed out".to_owned(),
        _ => error.to_string(),
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "; is the broker running? try `norn serve`",
        io::ErrorKind::TimedOut => "; is the address right, and no firewall in between?",
        _ => "",
    }
}

fn explanation(code: ErrorCode, message: &Option<String>) -> String {
    let default = match code {
        ErrorCode::UnknownTopicOrPartition => "it does not exist",
        ErrorCode::GroupIdNotFound | ErrorCode::TransactionalIdNotFound => "it does not exist",
        ErrorCode::CoordinatorLoadInProgress => "its coordinator is still loading it",
        ErrorCode::CoordinatorNotAvailable => "its coordinator is not available yet",
        ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower => "it has no leader now",
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "fewer replicas than min.insync.replicas are in sync"
        }
        ErrorCode::MessageTooLarge => "a record is larger than the topic's max.message.bytes",
        ErrorCode::RecordListTooLarge => "a record is larger than the topic's segment.bytes",
        ErrorCode::CorruptMessage => "its records are corrupt",
        ErrorCode::NonEmptyGroup => "it has members: stop them first",
        ErrorCode::InvalidTopicException => "the name is invalid, or belongs to an internal topic",
        ErrorCode::PolicyViolation => {
            "the topic is mirrored, its cleanup.policy lacks delete, or another policy forbids it"
        }
        ErrorCode::InconsistentGroupProtocol => {
            "its members are not consumers, or do not support the range assignor"
        }
        ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch => {
            "the transaction has timed out, or another producer has taken its id"
        }
        ErrorCode::SecurityDisabled => "the broker has no authorizer: set authorizer.class.name",
        _ => "the broker rejected the request",
    };
    format!("{} ({code:?})", message.as_deref().unwrap_or(default))
}
