//! Tests of which processes a broker replicates with.

use std::{collections::VecDeque, convert::Infallible, net::SocketAddr, pin::pin};

use bytes::Bytes;
use futures::FutureExt;
use norn_config::Config;
use norn_core::metadata::{Batch, Broker, Endpoint, Record, State};
use norn_env::{clock, net::Listener, select};

use super::{connection_id::ConnectionId, dialer::connect_all, *};

const PEER: NodeId = NodeId(2);

/// A broker without topics. Each of its 1,000 data directories may have only one unacknowledged part.
pub(super) async fn context() -> Connections {
    let mut config = Config::default();
    Connections {
        identity: Identity {
            node: NodeId(1),
            broker_epoch: BrokerEpoch(1),
            incarnation: Uuid::nil(),
            cluster_id: String::new(),
        },
        links: Default::default(),
        dirs: 1000,
        threads: config.threads(),
        images: watch::channel(Arc::default()).1,
        partitions: watch::channel(Arc::default()).1,
        effective_config: Arc::new(EffectiveConfig::new(&config)),
        metrics: Metrics::new(&[]),
        reachability: Default::default(),
        transport: PeerTransport::load(&mut config).await.unwrap(),
    }
}

fn soon() -> Instant {
    clock::now() + Duration::from_secs(60)
}

fn peer(broker_epoch: i64, incarnation: u128) -> Identity {
    Identity {
        node: PEER,
        broker_epoch: BrokerEpoch(broker_epoch),
        incarnation: Uuid::from_u128(incarnation),
        cluster_id: String::new(),
    }
}

/// An image in which this process is registered.
fn image_with(process: &Identity, replication: Option<Endpoint>) -> Arc<Image> {
    let Identity { node, broker_epoch: epoch, incarnation, .. } = *process;
    let broker = Broker { node, epoch, incarnation, replication, ..Broker::default() };
    let mut state = State::new();
    state.apply(1, &Batch { records: vec![Record::RegisterBroker(broker)] }).unwrap();
    Arc::new(state.image().clone())
}

#[test]
fn a_peer_is_accepted_only_with_the_epoch_and_the_incarnation_of_its_registration() {
    norn_env::testing::run(|| async {
        let images = watch::Sender::new(image_with(&peer(5, 1), None));
        let context = Connections { images: images.subscribe(), ..context().await };
        for (process, is_accepted) in [(peer(5, 1), true), (peer(4, 1), false), (peer(5, 2), false)] {
            assert_eq!(context.check_registered(&process, soon()).await.is_ok(), is_accepted, "{process:?}");
        }

        let restarted = peer(6, 2);
        let mut checking = pin!(context.check_registered(&restarted, soon()));
        assert!(checking.as_mut().now_or_never().is_none(), "the check must wait for an image that lags");
        images.send_replace(image_with(&restarted, None));
        checking.await.unwrap();
    });
}

/// Responds to each connection as the next of these processes, which registers just before.
async fn respond_as(processes: &[Identity], listener: &Listener, register: impl Fn(&Identity)) -> Infallible {
    let mut open = vec![];
    for process in processes {
        let (stream, _) = listener.accept().await.unwrap();
        let (reader, mut writer) = stream.split();
        register(process);

        let identity = process.encode(ConnectionId::ONLY);
        let len = Bytes::copy_from_slice(&(identity.len() as u32).to_be_bytes());
        writer.write_all(&mut VecDeque::from([len, identity])).await.unwrap();
        open.push((reader, writer));
    }
    std::future::pending().await
}

/// Opens one connection to each of these processes of [`PEER`].
async fn dial(processes: &[Identity]) -> io::Result<()> {
    let listener = Listener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr();
    let endpoint = Endpoint { host: address.ip().to_string(), port: address.port() };
    let image_of = |process: &Identity| image_with(process, Some(endpoint.clone()));
    let images = watch::Sender::new(image_of(&processes[0]));
    let context = Connections { images: images.subscribe(), ..context().await };
    let register = |process: &Identity| drop(images.send_replace(image_of(process)));

    select! {
        connected = connect_all(PEER, processes.len(), &context) => connected.map(drop),
        never = respond_as(processes, &listener, register) => match never {},
    }
}

#[test]
fn the_connections_to_a_broker_that_restarts_between_them_are_rejected() {
    norn_env::testing::run(|| async {
        dial(&[peer(5, 1), peer(5, 1)]).await.unwrap();
        let error = dial(&[peer(5, 1), peer(6, 2)]).await.unwrap_err();
        assert_eq!(error.to_string(), "two different processes answer as node 2");
    });
}
