//! How a client reaches a broker: the settings that a real client has in its configuration file. Every connection begins here.

use std::io;
use std::net::SocketAddr;

use norn_env::clock::{self, Instant};
use norn_env::net::Stream;
use norn_env::tls::ClientTls;

use super::sasl::Login;
use super::{BareConnection, CallError};

/// The settings for one connection.
#[derive(Clone)]
pub struct Access {
    /// The listener that the client uses on the broker's host.
    pub addr: SocketAddr,
    pub tls: Option<ClientTls>,
    pub login: Option<Login>,
}

/// Provides the calling client's connection settings for a broker's address. Only simulations with TLS or SASL install one.
pub struct AccessSource(pub Box<dyn Fn(SocketAddr) -> Access + Send + Sync>);

impl Access {
    /// Returns the settings for a plaintext connection without a login.
    pub fn open(addr: SocketAddr) -> Self {
        Self { addr, tls: None, login: None }
    }

    /// The settings of the calling client for this broker.
    pub fn of(addr: SocketAddr) -> Self {
        norn_env::testing::provided::<AccessSource>().map_or(Self::open(addr), |source| (source.0)(addr))
    }

    /// Connects, and completes the TLS handshake if TLS is configured.
    pub async fn connect(&self, deadline: Instant) -> io::Result<Stream> {
        let stream = Stream::connect(self.addr, deadline).await?;
        let Some(tls) = &self.tls else { return Ok(stream) };
        let host = self.addr.ip().to_string();
        clock::timeout_at(deadline, Box::pin(stream.connect_tls(tls, &host))).await?
    }

    /// Connects, and logs in if the listener needs that.
    pub async fn enter(self, deadline: Instant) -> Result<BareConnection, CallError> {
        let mut connection = BareConnection::new(self.connect(deadline).await.map_err(|_| CallError::Lost)?);
        if let Some(login) = self.login {
            let in_time = clock::timeout_at(deadline, connection.log_in(login)).await;
            let Ok(outcome) = in_time else { return Err(CallError::TimedOut) };
            outcome?;
        }
        Ok(connection)
    }
}
