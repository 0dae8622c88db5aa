//! The golden bytes of whole frames, as they cross a connection. [`norn_golden`] explains how to add a sample.

use bytes::{Bytes, BytesMut};
use futures::future::join;
use norn_env::{
    clock::{self, Duration},
    disk::{Disk, Open},
    net::{Listener, ReadHalf, Stream, WriteHalf},
    testing::run_on_real_disk,
};
use norn_quorum::RaftMessage;

use super::{
    connection::{FrameSink, FrameSource, frames},
    raft_receiver::{decode_ack, encode_ack},
    snapshot::{read_chunk, write_end, write_snapshot},
};
use norn_golden::Golden;

/// A connection with frames at one end, and raw bytes at the other.
struct Wire {
    source: FrameSource,
    sink: FrameSink,
    reader: ReadHalf,
    writer: WriteHalf,
}

impl Wire {
    async fn open() -> Wire {
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let connecting = Stream::connect(listener.local_addr(), clock::now() + Duration::from_secs(60));
        let (connected, accepted) = join(connecting, listener.accept()).await;
        let (reader, writer) = connected.unwrap().split();
        let (source, sink) = frames(reader, writer);
        let (reader, writer) = accepted.unwrap().0.split();
        Wire { source, sink, reader, writer }
    }

    /// Adds what the sink has sent as the sample `name`. Then passes the stored sample of that name to the source.
    async fn exchange(&mut self, golden: &mut Golden, name: &str) {
        const END: &[u8] = b"\0\0\0\x03end";
        self.sink.push(Bytes::from_static(b"end"));
        self.sink.flush().await.unwrap();
        let mut sent = BytesMut::new();
        while !sent.ends_with(b"end") {
            assert_ne!(self.reader.read_buf(&mut sent).await.unwrap(), 0);
        }
        golden.bytes(name, sent.strip_suffix(END).unwrap());

        let mut stored = golden.stored_bytes(name).into_iter().map(Bytes::from).collect();
        self.writer.write_all(&mut stored).await.unwrap();
    }
}

#[test]
fn frames_keep_their_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_owned();
    run_on_real_disk(|| async move {
        let mut golden = Golden::open("frames");
        let mut wire = Wire::open().await;

        wire.sink.push(encode_ack(258));
        wire.exchange(&mut golden, "raft-transport-ack").await;
        assert_eq!(decode_ack(&wire.source.next().await.unwrap()).unwrap(), 258);

        let encoded = Bytes::from(Golden::open("raft").stored_bytes("MsgSnapshot").remove(0));
        let message = RaftMessage::decode(&encoded).unwrap();
        let content = Bytes::from_static(b"file");
        let disk = Disk::open(&root).unwrap();
        let file = disk.open_file("snapshot", Open::Create).await.unwrap();
        file.write_at(0, vec![content.clone()]).await.unwrap();
        write_snapshot(&mut wire.sink, &message, &file, content.len() as u64).await.unwrap();
        wire.exchange(&mut golden, "snapshot").await;
        assert_eq!(wire.source.next().await.unwrap(), encoded);
        assert_eq!(read_chunk(&mut wire.source).await.unwrap(), Some(content));
        assert_eq!(read_chunk(&mut wire.source).await.unwrap(), None);

        write_end(&mut wire.sink).await.unwrap();
        wire.exchange(&mut golden, "snapshot-ack").await;
        golden.check();
    });
}
