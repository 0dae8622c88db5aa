//! Runs the example of a program that embeds a broker.

#[path = "../../examples/embed.rs"]
mod example;

use crate::support::Client;

#[test]
fn an_embedded_broker_serves_clients_and_frees_its_data_directory() {
    norn_env::testing::run_on_real_disk(|| async {
        let dir = tempfile::tempdir().unwrap();
        // The second start needs the lock of the directory.
        for topic in ["first", "second"] {
            let served = example::with_broker(dir.path().to_str().unwrap(), async |address, monitor| {
                Client::connect(address).await.create_topic(topic, 1, &[]).await;
                assert_eq!(monitor.health(), Ok(()));
                assert!(monitor.metrics().contains("norn_"));
            });
            served.await.unwrap();
        }
    });
}
