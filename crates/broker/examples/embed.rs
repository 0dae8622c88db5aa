//! Runs a broker inside another program, on its tokio runtime. It uses only the stable API of docs/embedding.md.

use std::{error::Error, net::SocketAddr};

use norn_broker::{
    Broker, BrokerError, Monitor, StartStep,
    config::{Config, Layer, Source},
};
use norn_env::task;
use tokio::sync::watch;

/// Starts a broker with its data in `dir`, lets `work` use its address and its monitor, and shuts it down.
pub async fn with_broker(
    dir: &str,
    work: impl AsyncFnOnce(SocketAddr, Monitor),
) -> Result<(), Box<dyn Error>> {
    let settings = [("listeners", "PLAINTEXT://127.0.0.1:0"), ("log.dirs", dir)];
    let layers = settings.map(|(key, value)| Layer::new(Source::Flag { arg: key.into() }, key, value));
    let (config, _warnings) = Config::from_layers(layers.into()).map_err(|errors| format!("{errors:?}"))?;

    let (stop, shutdown) = task::shutdown();
    let broker: Broker =
        norn_broker::start(config, shutdown, watch::Sender::new(StartStep::default())).await?;
    let address = broker.listeners()[0].1;
    let monitor = broker.monitor();
    let running = task::spawn("broker", broker.run());

    work(address, monitor).await;

    stop.signal();
    let ended: Result<(), BrokerError> = running.await?;
    Ok(ended?)
}
