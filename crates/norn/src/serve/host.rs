//! Looks up this machine's host name, and resolves the host names in `listeners`.

use std::io;
use std::net::SocketAddr;

use norn_config::{Config, Endpoint};

/// The advertised name if this machine has none.
const DEFAULT_NAME: &str = "localhost";

/// This machine's name.
pub fn name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy();
    match name.trim() {
        "" => DEFAULT_NAME.to_owned(),
        name => name.to_owned(),
    }
}

/// The host of a listener could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("listeners: could not resolve the host {host}: {source}")]
pub struct ResolveError {
    host: String,
    source: io::Error,
}

/// Resolves the host names in the listeners to IP addresses.
pub async fn resolve(config: &mut Config) -> Result<(), ResolveError> {
    for listener in config.all_listeners_mut() {
        if listener.bind.socket_addr().is_none() {
            listener.bind = resolve_one(&listener.bind).await?;
        }
    }
    Ok(())
}

async fn resolve_one(endpoint: &Endpoint) -> Result<Endpoint, ResolveError> {
    let failed = |source| ResolveError { host: endpoint.host.clone(), source };
    let mut found = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port)).await.map_err(failed)?;
    let address: SocketAddr = found.next().ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
    Ok(Endpoint { host: address.ip().to_string(), port: endpoint.port })
}

#[cfg(test)]
mod tests {
    use norn_config::{Layer, Source};

    use super::*;

    #[tokio::test]
    async fn host_names_in_listeners_are_resolved() {
        let layer = Layer::new(Source::Default, "listeners", "PLAINTEXT://LocalHost:9092");
        let (mut config, _) = Config::from_layers(vec![layer]).unwrap();
        resolve(&mut config).await.unwrap();
        assert!(config.listeners[0].bind.socket_addr().is_some_and(|address| address.ip().is_loopback()));
        assert_eq!(config.listeners[0].advertised.host, "LocalHost");
        let layer = Layer::new(Source::Default, "listeners", "PLAINTEXT://no.such.host.invalid:9092");
        let (mut config, _) = Config::from_layers(vec![layer]).unwrap();
        let error = resolve(&mut config).await.unwrap_err().to_string();
        assert!(error.starts_with("listeners: could not resolve the host no.such.host.invalid: "), "{error}");
    }
}
