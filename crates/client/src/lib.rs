//! A small Kafka client, for mirrors and for the commands: it logs in, finds the brokers, and keeps one connection to each. It works
//! with any Kafka broker, and prints nothing.

pub mod assignment;
mod brokers;
mod channel;
mod connection;
mod connector;
mod deadline;
mod detour;
mod error;
mod grant;
mod login;
mod login_settings;
mod properties;
pub mod scram;
mod session;
mod token;
mod token_cache;

pub use brokers::{ByTopic, Client, Partition, addresses, by_topic, host_port, str_bytes};
pub use connection::Connection;
pub use connector::{Configured, Connector};
pub use deadline::until;
pub use error::{ClientError, printable};
pub use grant::Grant;
pub use properties::{ClientSettingsError, named_file};
