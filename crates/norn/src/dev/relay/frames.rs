//! Reads and writes Kafka's frames. Within the relay, a frame has no size prefix.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use norn_env::net::{ReadHalf, WriteHalf};
use norn_protocol::frame::FrameReader;

pub const PREFIX_LEN: usize = 4;
/// Above a node's default limits. The first bytes of HTTP and of TLS read as larger sizes, so such a client is disconnected.
const FRAME_BYTES_MAX: usize = 256 << 20;

pub struct Frames {
    half: ReadHalf,
    reader: FrameReader,
}

impl Frames {
    pub fn new(half: ReadHalf) -> Frames {
        Frames { half, reader: FrameReader::new(FRAME_BYTES_MAX) }
    }

    /// The next frame, or `None` once the connection has ended or failed. Dropping the future loses nothing.
    pub async fn read(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.reader.next().ok()? {
                return Some(frame);
            }
            if self.half.read_buf(self.reader.buf()).await.ok()? == 0 {
                return None;
            }
        }
    }

    /// Returns if the connection ends before another frame begins. It consumes no frame.
    pub async fn until_ended(&mut self) {
        while self.reader.received() == 0 {
            if self.half.read_buf(self.reader.buf()).await.unwrap_or(0) == 0 {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

pub fn prefix(frame: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&(frame.len() as u32).to_be_bytes())
}

pub async fn write(half: &mut WriteHalf, frame: Bytes) -> io::Result<()> {
    half.write_all(&mut VecDeque::from([prefix(&frame), frame])).await
}
