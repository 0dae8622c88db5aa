//! A small Kafka client for the commands: logs in, finds the brokers, keeps one connection to each, and retries while a broker
//! starts or a leader changes. It works with any Kafka broker.

pub mod assignment;
mod brokers;
mod channel;
mod commits;
mod connection;
mod deadline;
mod detour;
mod error;
mod grant;
mod leaders;
mod login;
mod login_settings;
pub mod offsets;
mod properties;
mod retry;
pub mod scram;
mod session;
mod settings;
mod token;

pub use brokers::{addresses, host_port, str_bytes, Client};
pub use commits::{committed, Committer};
pub use connection::Connection;
pub use error::ClientError;
pub use grant::Grant;
pub use leaders::{by_topic, ByTopic, Leaders, Partition};
pub use properties::ClientSettingsError;
pub use retry::{retrying, through_failover, until_ready, while_silent, Retry, PARTING_TIMEOUT};
pub use settings::ClientSettings;
