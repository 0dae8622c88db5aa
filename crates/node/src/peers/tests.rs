//! Tests of how a node tells the processes of other nodes apart. They open no connection.

use std::{path::Path, sync::Arc};

use futures::FutureExt;
use norn_config::Config;
use norn_core::metadata::{Batch, Broker, Endpoint, FeatureLevel, Record, State};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    testing::run,
};
use norn_protocol::types::{BrokerEpoch, NodeId};
use norn_quorum::{
    MetadataLog, QuorumConfig, Status,
    bootstrap::{Hello, HelloLog, Identity},
};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::{
    addresses::Addresses,
    context::{OwnLog, OwnPort, PeerContext},
    handshake::HandshakeRequest,
    lost_data::LogCheck,
};
use crate::{
    controller::{MetadataMachine, Remote},
    rpc::Calls,
    security::tls::PeerTransport,
};

const FORMER: Uuid = Uuid::from_u128(1);
const CURRENT: Uuid = Uuid::from_u128(2);
const EPOCH: i64 = 5;

fn hello(node: u64) -> Hello {
    let from = Identity::of_this_build(node, Uuid::from_u128(node.into()), CURRENT, None);
    Hello { from, raft_id: None, log: HelloLog::Unfounded { stated: [1, 2, 3].into(), proposed: None } }
}

/// Returns the context of node 1. The processes [`CURRENT`] of nodes 1 and 2 are registered with the broker epoch [`EPOCH`].
async fn context(dir: &Path) -> Arc<PeerContext> {
    let registered = [1, 2].map(|node| {
        let epoch = BrokerEpoch(EPOCH);
        Record::RegisterBroker(Broker {
            node: NodeId(node),
            epoch,
            incarnation: CURRENT,
            ..Broker::default()
        })
    });
    let mut state = State::default();
    state.apply(1, &Batch { records: registered.into() }).unwrap();
    let (_, image) = watch::channel(Arc::new(state.image().clone()));

    let (mut config, _) = Config::from_layers(vec![]).unwrap();
    let transport = PeerTransport::load(&mut config).await.unwrap();
    let port = OwnPort { endpoint: Endpoint { host: "h".to_owned(), port: 1 }, transport };

    let hello = hello(1);
    let (machine, _) = MetadataMachine::new(FeatureLevel::HIGHEST);
    let config = QuorumConfig::new(1, hello.from.directory);
    let log = MetadataLog::open(config, Disk::open(dir).unwrap(), machine).await.unwrap();
    let check = LogCheck::new(&log, &hello, &port.endpoint, None);
    let log = OwnLog { hello, files: log.snapshot_files(), check };

    let (reports, _) = mpsc::channel(1);
    let (context, _) =
        PeerContext::new(port, Addresses::default(), image, log, reports, Duration::from_secs(2));
    Arc::new(context)
}

#[test]
fn only_the_registered_or_admitted_process_of_a_node_may_call() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let context = context(dir.path()).await;
        // Node 3 has completed a handshake, and has not registered yet.
        context.admit(&hello(3), None);
        for node in [2, 3] {
            assert!(context.admits_caller(node, CURRENT, clock::now()).await, "node {node}");
            assert!(!context.admits_caller(node, FORMER, clock::now()).await, "node {node}");
        }
    });
}

#[test]
fn a_moved_voter_is_refused_if_its_metadata_is_older_than_this_nodes_registration() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let context = context(dir.path()).await;
        let mut handshake = HandshakeRequest::new(hello(2), Endpoint { host: "h".to_owned(), port: 2 });
        for (known_epoch, is_refused) in [(EPOCH - 1, true), (EPOCH, false), (EPOCH + 1, false)] {
            handshake.company.broker_epochs = Some([(1, known_epoch), (2, EPOCH)].into());
            assert_eq!(
                context.outdated_copy(&handshake).unwrap().is_some(),
                is_refused,
                "epoch {known_epoch}"
            );
        }
    });
}

#[test]
fn clients_wait_for_no_election_after_the_end_of_a_replaced_process() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let peers = context(dir.path()).await;
        let node = NodeId(1);
        let (_images, image) = watch::channel(peers.image.borrow().clone());
        let (_, status) = watch::channel(Status::default());
        let remote = Remote { node, calls: Calls::new(node, CURRENT, None), peers, status, image };

        remote.peers.liveness.disconnected(2, FORMER);
        assert!(remote.await_elections().now_or_never().is_some());
    });
}
