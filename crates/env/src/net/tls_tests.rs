//! Behaviour of TLS over real and simulated TCP.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::join;

use super::{Listener, ReadHalf, Stream};
use crate::clock::{now, sleep, timeout_at};
use crate::disk::{Disk, Open};
use crate::testing::run;
use crate::tls::tests::Authority;
use crate::tls::{ClientAuth, ClientTls, HostCheck, PROTOCOLS, ServerTls, TlsOptions, starts_handshake};

const SOON: Duration = Duration::from_secs(60);

/// (client, server), without a handshake.
async fn tcp() -> (Stream, Stream) {
    let listener = Listener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let (client, server) =
        join(Stream::connect(listener.local_addr(), now() + SOON), listener.accept()).await;
    (client.unwrap(), server.unwrap().0)
}

async fn handshake(
    client: &TlsOptions,
    server: &TlsOptions,
    auth: ClientAuth,
) -> (io::Result<Stream>, io::Result<Stream>) {
    let client_tls = ClientTls::new(client, HostCheck::Verify).unwrap();
    let server_tls = ServerTls::new(server, auth).unwrap();
    let (client, server) = tcp().await;
    join(client.connect_tls(&client_tls, "localhost"), server.accept_tls(&server_tls)).await
}

async fn pair() -> (Stream, Stream) {
    let options = Authority::new("ours").options();
    let (client, server) = handshake(&options, &options, ClientAuth::Required).await;
    (client.unwrap(), server.unwrap())
}

async fn read_to_end(mut half: ReadHalf) -> io::Result<BytesMut> {
    let mut buf = BytesMut::new();
    while half.read_buf(&mut buf).await? > 0 {}
    Ok(buf)
}

fn pattern(len: usize) -> Bytes {
    (0..len).map(|at| (at % 251) as u8).collect()
}

fn assert_fails<T>(result: io::Result<T>, cause: &str) {
    let Err(error) = result else { panic!("no error with {cause}") };
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    assert!(error.to_string().contains(cause), "{error}");
}

#[test]
fn both_ends_send_at_once_with_each_protocol() {
    run(|| async {
        for protocol in PROTOCOLS {
            let options =
                TlsOptions { protocols: vec![protocol.to_owned()], ..Authority::new("ours").options() };
            let (client, server) = handshake(&options, &options, ClientAuth::Required).await;
            let data = pattern(1 << 20);
            let exchange = |stream: Stream| {
                assert_eq!(stream.peer_certificates(), &options.identity.as_ref().unwrap().chain[..]);
                let (reader, mut writer) = stream.split();
                let mut bufs: VecDeque<Bytes> = (0..200).map(|at| data.slice(at..=at)).collect();
                bufs.extend([Bytes::new(), data.slice(200..)]);
                let write = async move { writer.write_all(&mut bufs).await.and(writer.shutdown().await) };
                join(write, read_to_end(reader))
            };
            let (one, other) = join(exchange(client.unwrap()), exchange(server.unwrap())).await;
            for (written, read) in [one, other] {
                written.unwrap();
                assert!(read.unwrap() == data);
            }
        }
    });
}

/// KAFKA-2801.
#[test]
fn data_that_arrives_with_the_handshake_is_read() {
    run(|| async {
        let options = Authority::new("ours").options();
        let (client, server) = tcp().await;
        let client_tls = ClientTls::new(&options, HostCheck::Verify).unwrap();
        let server_tls = ServerTls::new(&options, ClientAuth::None).unwrap();
        // One task makes both sides, so the server reads only when the client has written its last flight and the data.
        let send = async {
            let (reader, mut writer) = client.connect_tls(&client_tls, "localhost").await.unwrap().split();
            writer.write_all(&mut VecDeque::from([pattern(10)])).await.unwrap();
            (reader, writer)
        };
        let (_client, server) = join(send, server.accept_tls(&server_tls)).await;
        let (mut reader, _writer) = server.unwrap().split();
        let mut read = BytesMut::new();
        while read.len() < 10 {
            let mut buf = BytesMut::with_capacity(4);
            let len = timeout_at(now() + SOON, reader.read_buf(&mut buf)).await.unwrap().unwrap();
            assert!((1..=4).contains(&len), "at most the spare capacity");
            read.extend_from_slice(&buf);
        }
        assert_eq!(read, pattern(10));
    });
}

#[test]
fn a_write_that_is_dropped_loses_nothing() {
    run(|| async {
        let (client, server) = pair().await;
        let (_reader, mut writer) = client.split();
        let (reader, _writer) = server.split();
        let block = pattern(100_000);
        let mut bufs = VecDeque::new();
        let mut blocks = 0;

        // Until the socket is full.
        while bufs.is_empty() {
            bufs.push_back(block.clone());
            blocks += 1;
            if let Some(written) = writer.write_all(&mut bufs).now_or_never() {
                written.unwrap();
            }
        }

        let write = async move {
            while !bufs.is_empty() {
                let _pending = writer.write_all(&mut bufs).now_or_never();
                sleep(Duration::from_millis(1)).await;
            }
        };
        let read = join(write, read_to_end(reader)).await.1.unwrap();
        assert!(read == block.repeat(blocks));
    });
}

#[test]
fn a_range_of_a_file_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_owned();
    run(|| async move {
        let file = Disk::open(&root).unwrap().open_file("log", Open::Create).await.unwrap();
        let data = pattern(400_000);
        file.write_at(0, vec![data.clone()]).await.unwrap();
        let (client, server) = pair().await;
        let (reader, _writer) = client.split();
        let (_reader, mut writer) = server.split();
        let send = async move {
            writer.send_file(&file, 7, 300_000).await.unwrap();
            let beyond = writer.send_file(&file, 400_000, 1).await;
            assert_eq!(beyond.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        };
        assert!(join(send, read_to_end(reader)).await.1.unwrap() == data.slice(7..300_007));
    });
}

#[test]
fn an_end_without_close_notify_is_an_end_and_a_forged_record_is_not() {
    run(|| async {
        for forged in [&[][..], &[23u8, 3, 3, 0, 1, 0][..]] {
            let (client, server) = pair().await;
            let (_reader, mut writer) = client.split();
            let (mut reader, _writer) = server.split();
            writer.write_all(&mut VecDeque::from([pattern(10)])).await.unwrap();
            writer.tls = None;
            writer.write_all(&mut VecDeque::from([Bytes::copy_from_slice(forged)])).await.unwrap();
            writer.shutdown().await.unwrap();
            assert_eq!(reader.read_buf(&mut BytesMut::new()).await.unwrap(), 10);
            assert_eq!(read_to_end(reader).await.is_ok(), forged.is_empty());
        }
    });
}

#[test]
fn a_client_needs_a_trusted_certificate_if_the_server_says_so() {
    run(|| async {
        let server = Authority::new("ours").options();
        let anonymous = TlsOptions { identity: None, ..server.clone() };
        let (_client, accepted) = handshake(&anonymous, &server, ClientAuth::Requested).await;
        assert!(accepted.unwrap().peer_certificates().is_empty());
        let (client, accepted) = handshake(&anonymous, &server, ClientAuth::Required).await;
        assert_fails(accepted, "presented no certificate");
        assert_fails(read_to_end(client.unwrap().split().0).await, "it requires a certificate");
        let unknown_peer = TlsOptions { roots: server.roots.clone(), ..Authority::new("theirs").options() };
        assert_fails(
            handshake(&unknown_peer, &server, ClientAuth::Requested).await.1,
            "not from a trusted authority",
        );
    });
}

#[test]
fn a_client_that_ignores_the_host_still_checks_the_authority() {
    run(|| async {
        let server = Authority::new("ours").options();
        let server_tls = ServerTls::new(&server, ClientAuth::None).unwrap();
        for (options, is_trusted) in [(server, true), (Authority::new("theirs").options(), false)] {
            let client_tls = ClientTls::new(&options, HostCheck::Skip).unwrap();
            let (client, server) = tcp().await;
            let (client, _server) =
                join(client.connect_tls(&client_tls, "other"), server.accept_tls(&server_tls)).await;
            assert_eq!(client.is_ok(), is_trusted);
        }
    });
}

#[test]
fn a_plaintext_peer_is_named() {
    run(|| async {
        let options = Authority::new("ours").options();
        let (client, server) = tcp().await;
        let (reader, mut writer) = client.split();
        writer.write_all(&mut VecDeque::from([Bytes::from_static(&[0, 0, 0, 9])])).await.unwrap();
        assert_fails(
            server.accept_tls(&ServerTls::new(&options, ClientAuth::None).unwrap()).await,
            "speaks plaintext",
        );
        assert!(read_to_end(reader).await.unwrap_or_default().is_empty(), "no alert");

        let (client, server) = tcp().await;
        let close = async move {
            let (mut reader, _writer) = server.split();
            let mut first = BytesMut::new();
            while first.len() < 2 {
                reader.read_buf(&mut first).await.unwrap();
            }
            assert!(starts_handshake(&first));
        };
        let client_tls = ClientTls::new(&options, HostCheck::Verify).unwrap();
        assert_fails(
            join(client.connect_tls(&client_tls, "localhost"), close).await.0,
            "does not answer with TLS",
        );
    });
}
