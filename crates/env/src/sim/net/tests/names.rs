//! Connections by name, while the name server is slow or gives a dead address.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use madsim::runtime::Handle;

use crate::clock::{now, sleep};
use crate::net::{Listener, Stream};
use crate::sim::{NetCtl, Options, node, simulate};

const SECOND: Duration = Duration::from_secs(1);

/// Starts the host `server`, which listens until the returned task is aborted. Returns its key too.
async fn server() -> (u64, madsim::task::JoinHandle<()>) {
    let host = Handle::current().create_node().build();
    node::register(host.id(), "server", [10, 0, 7, 1].into());
    let listens = host.spawn(async {
        let _listener = Listener::bind(SocketAddr::from(([0, 0, 0, 0], 80))).await.unwrap();
        std::future::pending::<()>().await;
    });
    sleep(SECOND).await;
    (node::key(host.id()), listens)
}

/// The outcome of one attempt with a deadline of two seconds, and whether it has ended within `prompt_ms`.
async fn attempt(prompt_ms: u64) -> (Result<(), ErrorKind>, bool) {
    let began = now();
    let outcome = Stream::connect_to("server", 80, began + 2 * SECOND).await;
    (outcome.map(drop).map_err(|error| error.kind()), now() - began < Duration::from_millis(prompt_ms))
}

#[test]
fn a_late_response_serves_the_next_attempts() {
    simulate(1, Options::default(), || async {
        let _server = server().await;
        NetCtl::current().slow_lookups(node::current(), 3 * SECOND, now() + 100 * SECOND);
        assert_eq!(attempt(2_000).await, (Err(ErrorKind::TimedOut), false));
        assert_eq!(attempt(1_200).await, (Ok(()), true));
        assert_eq!(attempt(200).await, (Ok(()), true));
    });
}

#[test]
fn a_name_that_has_moved_is_followed_once_the_response_has_come() {
    simulate(1, Options::default(), || async {
        let (key, _listens) = server().await;
        assert_eq!(attempt(200).await, (Ok(()), true));
        NetCtl::current().slow_lookups(node::current(), 3 * SECOND, now() + 100 * SECOND);
        node::resolve_to(node::current(), key, node::current());
        assert_eq!(attempt(200).await, (Ok(()), true));
        sleep(3 * SECOND).await;
        assert_eq!(attempt(200).await, (Err(ErrorKind::ConnectionRefused), true));
    });
}

#[test]
fn a_dead_first_address_delays_only_the_first_connection() {
    simulate(1, Options::default(), || async {
        let (key, listens) = server().await;
        NetCtl::current().add_dead_address(key, now() + 100 * SECOND);
        assert_eq!(attempt(400).await, (Ok(()), true));
        assert_eq!(attempt(200).await, (Ok(()), true));
        listens.abort();
        sleep(SECOND).await;
        assert_eq!(attempt(0).await.0, Err(ErrorKind::ConnectionRefused), "from where it has listened");
    });
}

#[test]
fn a_refusal_beside_a_silent_address_does_not_say_that_the_process_has_ended() {
    simulate(1, Options::default(), || async {
        let (key, listens) = server().await;
        NetCtl::current().add_dead_address(key, now() + 100 * SECOND);
        listens.abort();
        sleep(SECOND).await;
        assert_eq!(attempt(0).await.0, Err(ErrorKind::TimedOut));
    });
}
