//! Snappy in xerial's blocks, as Kafka's clients write it. The reader also takes one raw block (some other clients).

use std::io;

use bytes::Bytes;

/// The header of xerial's snappy-java: magic, version 1, compatible since version 1.
const XERIAL: &[u8; 16] = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01";

/// The largest possible compression ratio: Snappy's densest element, a copy, encodes 64 bytes in three.
const RATIO_MAX: usize = 22;

/// The largest decompressed block, in bytes. Each block is decompressed as a whole; snappy-java's blocks contain 32
/// KiB.
const BLOCK_MAX: usize = 128 << 20;

/// The content of a block that this module writes, in bytes.
const BLOCK_LEN: usize = 32 << 10;

/// Compresses block by block.
pub(crate) struct SnappyWriter {
    encoder: snap::raw::Encoder,
    out: Vec<u8>,
    /// The content of the next block.
    plain: Vec<u8>,
}

impl SnappyWriter {
    /// Appends to `out`.
    pub(super) fn new(mut out: Vec<u8>) -> SnappyWriter {
        out.extend_from_slice(XERIAL);
        SnappyWriter { encoder: snap::raw::Encoder::new(), out, plain: Vec::new() }
    }

    pub(super) fn write(&mut self, mut plain: &[u8]) -> io::Result<()> {
        while !plain.is_empty() {
            let (now, later) = plain.split_at(plain.len().min(BLOCK_LEN - self.plain.len()));
            self.plain.extend_from_slice(now);
            plain = later;
            if self.plain.len() == BLOCK_LEN {
                self.end_block()?;
            }
        }
        Ok(())
    }

    pub(super) fn written(&self) -> usize {
        self.out.len()
    }

    pub(super) fn finish(mut self) -> io::Result<Vec<u8>> {
        if !self.plain.is_empty() {
            self.end_block()?;
        }
        Ok(self.out)
    }

    fn end_block(&mut self) -> io::Result<()> {
        let block = self.encoder.compress_vec(&self.plain)?;
        self.out.extend_from_slice(&(block.len() as u32).to_be_bytes());
        self.out.extend_from_slice(&block);
        self.plain.clear();
        Ok(())
    }
}

/// Decompresses block by block.
pub(super) struct SnappyReader {
    blocks: Blocks,
    /// The current block, decompressed.
    plain: Vec<u8>,
    /// The number of bytes of the block that have been read.
    at: usize,
}

impl SnappyReader {
    pub(super) fn new(compressed: Bytes) -> SnappyReader {
        SnappyReader { blocks: Blocks::new(compressed), plain: Vec::new(), at: 0 }
    }

    /// Reads at most `out.len()` bytes; 0 at the end.
    pub(super) fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.plain.len() {
            let Some(block) = self.blocks.next() else { return Ok(0) };
            let block = block?;
            self.plain.resize(claimed_len(&block)?, 0);
            let len = snap::raw::Decoder::new().decompress(&block, &mut self.plain)?;
            self.plain.truncate(len);
            self.at = 0;
        }
        let len = out.len().min(self.plain.len() - self.at);
        out[..len].copy_from_slice(&self.plain[self.at..self.at + len]);
        self.at += len;
        Ok(len)
    }
}

/// Returns the size of the largest decompressed block in `compressed`, up to the first invalid one.
pub(super) fn largest_block(compressed: &Bytes) -> usize {
    let lens = Blocks::new(compressed.clone()).map_while(|block| claimed_len(&block.ok()?).ok());
    lens.max().unwrap_or(0)
}

fn claimed_len(block: &[u8]) -> io::Result<usize> {
    let claimed = snap::raw::decompress_len(block)?;
    if claimed > (block.len() * RATIO_MAX).min(BLOCK_MAX) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a block declares a larger size than its data can decompress to",
        ));
    }
    Ok(claimed)
}

/// Splits the compressed bytes into blocks. Ends after an error.
struct Blocks {
    rest: Bytes,
    framed: bool,
}

impl Blocks {
    fn new(mut compressed: Bytes) -> Blocks {
        let framed = compressed.starts_with(XERIAL);
        if framed {
            compressed = compressed.slice(XERIAL.len()..);
        }
        Blocks { rest: compressed, framed }
    }
}

impl Iterator for Blocks {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if !self.framed {
            // Without the header the bytes are one raw block, even if they are empty, as in SnappyInputStream.
            self.framed = true;
            return Some(Ok(std::mem::take(&mut self.rest)));
        }

        let rest = std::mem::take(&mut self.rest);
        let (len, _) = match rest.split_first_chunk::<4>() {
            Some(found) => found,
            None if rest.is_empty() => return None,
            None => return Some(Err(io::ErrorKind::UnexpectedEof.into())),
        };
        let end = (u32::from_be_bytes(*len) as usize).saturating_add(4);
        if end > rest.len() {
            return Some(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        self.rest = rest.slice(end..);
        Some(Ok(rest.slice(4..end)))
    }
}
