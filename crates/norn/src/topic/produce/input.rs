//! Reads standard input concurrently with the produce requests, and splits it into lines.

use std::io::{self, IsTerminal, Read};

use bytes::{Bytes, BytesMut};
use norn_env::task::{self, Handle};
use norn_env::text;
use tokio::sync::mpsc;

/// The maximum size of one read, which equals the capacity of a pipe.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of chunks that are read ahead. This also limits how much is sent at once.
const CHUNKS_AHEAD: usize = 16;
/// The longest line. Brokers accept no larger request by default.
const LINE_BYTES_MAX: usize = 100 << 20;

/// The lines of standard input, without their line feeds. Its task reads until the input ends or this is dropped.
pub struct Lines {
    chunks: mpsc::Receiver<io::Result<Vec<u8>>>,
    /// The incomplete last line.
    rest: BytesMut,
    /// Whether byte order marks and carriage returns belong to the lines.
    is_raw: bool,
    /// Whether no line has been returned yet.
    is_at_start: bool,
    /// Whether standard input is a terminal.
    pub is_typed: bool,
    _reader: Handle<()>,
}

impl Lines {
    pub fn from_standard_input(is_raw: bool) -> Lines {
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        let reader = task::spawn("standard input", async move {
            loop {
                let chunk = task::blocking("read standard input", read_chunk).await;
                if chunk.as_ref().is_ok_and(Vec::is_empty) || sender.send(chunk).await.is_err() {
                    return;
                }
            }
        });
        Lines {
            chunks,
            rest: BytesMut::new(),
            is_raw,
            is_at_start: true,
            is_typed: io::stdin().is_terminal(),
            _reader: reader,
        }
    }

    /// Waits for at least one line, and returns all lines that have arrived. Returns `None` at the end of the input.
    pub async fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        let Some(mut lines) = self.next_raw().await? else { return Ok(None) };
        if !self.is_raw {
            // Reject UTF-16 instead of converting it. Binary records may start with the same two bytes, and a conversion would
            // corrupt them.
            if std::mem::take(&mut self.is_at_start) && text::is_utf16(&lines[0]) {
                return Err(io::Error::other(
                    "the input looks like UTF-16; convert it with `iconv -f UTF-16 -t UTF-8`, or send its bytes with --raw",
                ));
            }
            for line in &mut lines {
                *line = line.slice_ref(text::trim_line(line));
            }
        }
        Ok(Some(lines))
    }

    async fn next_raw(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        loop {
            let searched = self.rest.len();
            let mut chunks = Vec::new();
            if self.chunks.recv_many(&mut chunks, CHUNKS_AHEAD).await == 0 {
                let last = self.rest.split().freeze();
                // An empty file may still have a byte order mark.
                let content = if self.is_raw { &last[..] } else { text::trim_line(&last) };
                if content.is_empty() {
                    return Ok(None);
                }
                return Ok(Some(vec![last]));
            }
            for chunk in chunks {
                self.rest.extend_from_slice(&chunk?);
            }
            if let Some(last) = self.rest[searched..].iter().rposition(|byte| *byte == b'\n') {
                let whole = self.rest.split_to(searched + last + 1).freeze();
                let lines = whole[..whole.len() - 1].split(|byte| *byte == b'\n');
                return Ok(Some(lines.map(|line| whole.slice_ref(line)).collect()));
            }
            if self.rest.len() > LINE_BYTES_MAX {
                return Err(io::Error::other(format!("it is longer than {} MiB", LINE_BYTES_MAX >> 20)));
            }
        }
    }
}

/// Reads the next chunk, which is empty at the end of the input.
fn read_chunk() -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match io::stdin().read(&mut chunk) {
            Ok(len) => {
                chunk.truncate(len);
                return Ok(chunk);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
