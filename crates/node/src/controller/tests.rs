//! Tests of the controller's task and handle, on a node that is alone in its quorum.

use std::{path::Path, sync::Arc};

use norn_config::{BROKER_CONFIGS, effective_edits};
use norn_core::{
    controller::{ControllerConfig, Registration, Request},
    metadata::{ConfigMap, FeatureLevel, FeatureRange, Image},
};
use norn_env::{
    clock::{self, Duration, Instant},
    disk::Disk,
    task::Handle,
    testing::run,
};
use norn_protocol::{ErrorCode, types::NodeId};
use norn_quorum::{Quorum, QuorumConfig, QuorumExit};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::{Controller, ControllerSetup, MetadataMachine, PublishedMetadata, RequestError, RequestSender};
use crate::{peers::PeerReport, rpc::Calls};

const OWN: NodeId = NodeId(1);
const FORMER: Uuid = Uuid::from_u128(1);
const CURRENT: Uuid = Uuid::from_u128(2);

fn soon() -> Instant {
    clock::now() + Duration::from_secs(60)
}

/// A cluster whose controller runs in the process [`CURRENT`] of the node [`OWN`].
struct Cluster {
    quorum: Quorum,
    sender: RequestSender,
    image: watch::Receiver<Arc<Image>>,
    _tasks: (Handle<QuorumExit>, Handle<()>),
}

impl Cluster {
    async fn form(dir: &Path) -> Cluster {
        let (machine, PublishedMetadata { image, state }) = MetadataMachine::new(FeatureLevel::HIGHEST);
        let config = QuorumConfig::new(OWN.0 as u64, Uuid::from_u128(7));
        let (quorum, quorum_task) =
            norn_quorum::start(config, Disk::open(dir).unwrap(), machine).await.unwrap();

        let config = ControllerConfig {
            node: OWN,
            num_partitions: 1,
            default_replication_factor: 1,
            caps_default_replicas: false,
            change_internal_topics: false,
            // These tests send no heartbeats.
            broker_session_timeout: Duration::from_secs(86_400),
            broker_silence_timeout: Duration::from_secs(86_400),
            static_configs: ConfigMap::new(),
            broker_configs: &BROKER_CONFIGS,
            effective_edits,
        };
        let reports = mpsc::channel(1);
        let setup = ControllerSetup {
            config,
            incarnation: CURRENT,
            quorum: quorum.clone(),
            state,
            reports,
            remote: None,
        };
        let (sender, controller_task) = super::start(setup);
        let form = Request::FormCluster { cluster_id: "c".to_owned(), feature_level: 8 };
        sender.request(None, form, soon()).await.unwrap();
        Cluster { quorum, sender, image, _tasks: (quorum_task, controller_task) }
    }

    async fn register(&self, node: NodeId, incarnation: Uuid) -> Result<Controller, RequestError> {
        let features = FeatureRange { min: 1, max: 8 };
        let registration = Registration { node, incarnation, features, ..Registration::default() };
        let calls = Calls::new(node, incarnation, None);
        Controller::register(
            self.quorum.clone(),
            self.sender.clone(),
            calls,
            self.image.clone(),
            registration,
        )
        .await
    }

    /// Returns once the controller has taken the report, so that it decides on later requests afterwards.
    async fn report(&self, report: PeerReport) {
        self.sender.reports.send(report).await.unwrap();
        drop(self.sender.reports.reserve().await.unwrap());
    }
}

#[test]
fn the_controllers_process_replaces_a_former_process_of_its_node_and_is_not_replaced() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::form(dir.path()).await;
        let former = cluster.register(OWN, FORMER).await.unwrap();
        assert!(former.is_registered());

        let current = cluster.register(OWN, CURRENT).await.unwrap();
        assert!(!former.is_registered());

        let refusal = cluster.register(OWN, FORMER).await.err().map(|error| error.code());
        assert_eq!(refusal, Some(ErrorCode::DuplicateBrokerRegistration));
        assert!(current.is_registered());
    });
}

#[test]
fn the_closed_connection_of_a_former_process_does_not_fence_its_successor() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::form(dir.path()).await;
        let node = NodeId(2);
        let broker = cluster.register(node, CURRENT).await.unwrap();
        let unfence = Request::UnfenceBroker { node, broker_epoch: broker.broker_epoch() };
        broker.request(unfence, soon()).await.unwrap();
        // During a shutdown, a closed connection ends the session without a dial.
        broker.begin_shutdown(soon()).await.unwrap();

        for (incarnation, is_fenced) in [(FORMER, false), (CURRENT, true)] {
            cluster.report(PeerReport::Ended { node: 2, incarnation }).await;
            // The response follows the commit of all earlier decisions.
            broker.begin_shutdown(soon()).await.unwrap();
            assert_eq!(broker.image().broker(node).unwrap().fenced, is_fenced);
        }
    });
}
