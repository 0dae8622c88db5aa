//! Small files that are replaced atomically. The new content is written to a temporary file, synced, and renamed over
//! the old file; then the directory is synced. A crash leaves either the old or the new content.
//!
//! The last four bytes are a CRC-32C of the rest, to detect bit rot.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use norn_env::disk::{Disk, Open};

/// The result of [`read`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CheckpointContent {
    Missing,
    /// The file is too short, or its CRC does not match.
    Corrupt,
    Body(Bytes),
}

/// Replaces `dir/name` durably, with a CRC.
pub(crate) async fn write(disk: &Disk, dir: &str, name: &str, body: &[u8]) -> io::Result<()> {
    disk.replace_file(&format!("{dir}/{name}"), vec![seal(body)]).await
}

/// Durably overwrites `dir/name` in place. The file must exist, and must not be longer than the new content. This needs no free
/// space, but a power loss may leave the file corrupt.
pub(crate) async fn overwrite(disk: &Disk, dir: &str, name: &str, body: &[u8]) -> io::Result<()> {
    let file = disk.open_file(&format!("{dir}/{name}"), Open::Write).await?;
    file.write_at(0, vec![seal(body)]).await?;
    file.sync_data().await
}

/// Reads a file that [`write`] made.
pub(crate) async fn read(disk: &Disk, dir: &str, name: &str) -> io::Result<CheckpointContent> {
    let content = disk.read_file(&format!("{dir}/{name}")).await?;
    Ok(content.map_or(CheckpointContent::Missing, |sealed| {
        unseal(sealed).map_or(CheckpointContent::Corrupt, CheckpointContent::Body)
    }))
}

fn seal(body: &[u8]) -> Bytes {
    let mut sealed = BytesMut::with_capacity(body.len() + 4);
    sealed.put_slice(body);
    sealed.put_u32(crc32c::crc32c(body));
    sealed.freeze()
}

/// The body of a file; `None` if it is corrupt.
pub(crate) fn unseal(mut sealed: Bytes) -> Option<Bytes> {
    let body_len = sealed.len().checked_sub(4)?;
    let crc = sealed.split_off(body_len);
    (crc32c::crc32c(&sealed).to_be_bytes() == crc[..]).then_some(sealed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_is_corruption() {
        let sealed = seal(b"0\n1\n3 17\n");
        assert_eq!(unseal(sealed.clone()).as_deref(), Some(&b"0\n1\n3 17\n"[..]));
        for bit in 0..sealed.len() * 8 {
            let mut bytes = sealed.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(unseal(bytes.into()), None);
        }
        assert_eq!(unseal(Bytes::from_static(b"abc")), None);
        assert_eq!(unseal(Bytes::new()), None);
    }
}
