//! Clusters below feature level 8, whose nodes serve no clients.

use std::{net::SocketAddr, path::Path};

use futures::future::{join, join_all};
use kafka_protocol::messages::{
    ListGroupsRequest, UpdateFeaturesRequest, update_features_request::FeatureUpdateKey,
};
use norn_broker::StartStep;
use norn_config::Config;
use norn_env::{clock, net::Port, task};
use norn_node::error::BrokerError;
use tokio::sync::watch;

use crate::{
    cluster::{eventually, voters},
    support::{Client, Node, TIMEOUT, batch, config, run, str_bytes},
};

const OLD_BUILD: (&str, &str) = ("internal.feature.level.max", "7");

async fn until_upgrade_is_awaited(step: &mut watch::Receiver<StartStep>) {
    let awaited = step.wait_for(|step| *step == StartStep::AwaitUpgrade);
    clock::timeout_at(clock::now() + TIMEOUT, awaited).await.unwrap().unwrap();
}

/// Lets these nodes form a cluster, and stops them while they wait for the upgrade.
async fn form(configs: Vec<Config>) {
    let (stop, shutdown) = task::shutdown();
    let mut steps = vec![];
    let mut startups = vec![];
    for config in configs {
        let (progress, step) = watch::channel(StartStep::default());
        steps.push(step);
        startups.push(norn_broker::start(config, shutdown.clone(), progress));
    }

    let stopping = async move {
        for step in &mut steps {
            until_upgrade_is_awaited(step).await;
        }
        stop.signal();
    };
    let (outcomes, ()) = join(join_all(startups), stopping).await;
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(BrokerError::StartCancelled))));
}

fn addresses_of(voters: &str) -> Vec<SocketAddr> {
    voters.split(',').map(|voter| voter.split_once('@').unwrap().1.parse().unwrap()).collect()
}

/// The configuration of one of three voters.
fn voter(root: &Path, voters: &str, node: usize, setting: (&str, &str)) -> Config {
    let id = node.to_string();
    config(&root.join(&id), &[("node.id", &id), ("controller.quorum.voters", voters), setting])
}

#[test]
fn a_single_node_raises_its_level_no_further_than_it_must() {
    run(|dir| async move {
        form(vec![config(&dir, &[OLD_BUILD])]).await;
        let node = Node::start(&dir, &[]).await;
        assert_eq!(node.metric("norn_feature_level"), Some(8));
        node.connect().await.create_topic("t", 1, &[]).await;
        node.stop().await;
    });
}

#[test]
fn a_cluster_serves_only_the_upgrade_and_then_starts_without_a_restart() {
    run(|root| async move {
        let quorum = voters();
        form((1..=3).map(|node| voter(&root, &quorum, node, OLD_BUILD)).collect()).await;

        // Within this process, the ports of a stopped node close a little later.
        for address in addresses_of(&quorum) {
            eventually(async || Port::bind(address).map(drop), Result::is_ok).await;
        }
        let addresses = addresses_of(&voters());

        let mut steps = vec![];
        let mut startups = vec![];
        for (node, address) in (1..).zip(&addresses) {
            let listener = format!("PLAINTEXT://{address}");
            let (progress, step) = watch::channel(StartStep::default());
            steps.push(step);
            startups.push(Node::start_from(voter(&root, &quorum, node, ("listeners", &listener)), progress));
        }

        let upgrading = async {
            for step in &mut steps {
                until_upgrade_is_awaited(step).await;
            }
            let address = addresses[0];
            let client = Client::connect(address).await;
            assert!(client.ask_or_be_closed(4, ListGroupsRequest::default()).await.is_err());

            let mut client = Client::connect(address).await;
            assert_eq!(client.metadata("t").await.brokers[0].node_id.0, 1);
            let update =
                FeatureUpdateKey::default().with_feature(str_bytes("norn.version")).with_max_version_level(8);
            let raise =
                UpdateFeaturesRequest::default().with_feature_updates(vec![update]).with_timeout_ms(60_000);
            assert_eq!(client.ask(1, &raise).await.error_code, 0);
        };
        let (nodes, ()) = join(join_all(startups), upgrading).await;

        let mut client = nodes[0].connect().await;
        client.create_topic("records", 1, &[]).await;
        let leader = client.metadata("records").await.topics[0].partitions[0].leader_id.0;
        let produced = nodes[leader as usize - 1].connect().await.produce("records", 0, batch(&["a"])).await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
        for node in nodes {
            node.stop().await;
        }
    });
}
