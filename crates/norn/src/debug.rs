//! `norn debug waits`: shows what the tasks of a running node are waiting for.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use norn_env::clock::{self, Duration};
use norn_env::net::Stream;

use crate::client::{ClientError, ClientSettings, ClientSettingsError};
use crate::target::CommandConfig;

/// How long the node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size. The report has one line per source location at which tasks wait.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// An error while fetching the wait-for report.
#[derive(Debug, thiserror::Error)]
pub enum WaitsError {
    #[error("{0} is not a valid address: use HOST:PORT, with the node's http.port")]
    Address(String),
    #[error(
        "could not reach {address}: {source}; is this the http.port of a running node? If the port uses TLS, write https://HOST:PORT"
    )]
    Io { address: String, source: io::Error },
    #[error(
        "{0} does not answer within {TIMEOUT:?}. If a task blocks the node's executor, the node's log has its stack: look for \"has \
         not yielded\""
    )]
    Silent(String),
    #[error(
        "{0} has no wait-for report; is this the http.port of a Norn node? If the port uses TLS, write https://HOST:PORT"
    )]
    NoReport(String),
    #[error(
        "{0} shows its report only to a client with a certificate: set ssl.keystore.location in --command-config"
    )]
    Forbidden(String),
    #[error("TLS with {address} failed: {source}")]
    Tls { address: String, source: io::Error },
    #[error(transparent)]
    Config(#[from] ClientError),
    #[error(transparent)]
    Roots(#[from] ClientSettingsError),
}

/// Fetches the wait-for report from the node at this HTTP address. Idle tasks are included only if `with_idle` is set.
pub async fn waits(address: &str, with_idle: bool, config: &CommandConfig) -> Result<String, WaitsError> {
    let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
    let parsed = authority
        .trim_end_matches('/')
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parsed.ok_or_else(|| WaitsError::Address(address.to_owned()))?;
    let host = host.trim_matches(['[', ']']);
    let tls = match scheme {
        "http" => None,
        "https" => Some(match config.load().await?.tls() {
            Some(tls) => tls.clone(),
            None => ClientSettings::default_tls().await?,
        }),
        _ => return Err(WaitsError::Address(address.to_owned())),
    };
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::InvalidData => WaitsError::Tls { address: address.to_owned(), source },
        _ => WaitsError::Io { address: address.to_owned(), source },
    };
    let deadline = clock::now() + TIMEOUT;
    let stream = Stream::connect_to(host, port, deadline).await.map_err(failed)?;
    let exchange = async {
        match &tls {
            Some(tls) => get(stream.connect_tls(tls, host).await?).await,
            None => get(stream).await,
        }
    };
    let response = clock::timeout_at(deadline, exchange).await;
    let response = response.map_err(|_| WaitsError::Silent(address.to_owned()))?.map_err(failed)?;
    if matches!(response.split(' ').nth(1), Some("401" | "403")) {
        return Err(WaitsError::Forbidden(address.to_owned()));
    }

    let found = response.split_once("\r\n\r\n").filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    let (_, report) = found.ok_or_else(|| WaitsError::NoReport(address.to_owned()))?;
    let shown: String =
        report.split_inclusive('\n').filter(|line| with_idle || !line.starts_with("idle")).collect();
    Ok(if shown.is_empty() { "all tasks are idle; --idle lists them\n".to_owned() } else { shown })
}

/// Requests the report with HTTP/1.0, so that the response is not chunked and ends when the connection closes.
async fn get(stream: Stream) -> io::Result<String> {
    let (mut reader, mut writer) = stream.split();
    writer.write_all(&mut VecDeque::from([Bytes::from_static(b"GET /debug/waits HTTP/1.0\r\n\r\n")])).await?;
    let mut response = BytesMut::with_capacity(RESPONSE_BYTES_MAX);
    while response.len() < RESPONSE_BYTES_MAX {
        let read = reader.read_buf(&mut response).await?;
        if read == 0 {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}
