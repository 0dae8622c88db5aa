//! Small files outside the data directories, which an operator provides and replaces: keys, certificates and their like.

use std::io;
use std::path::Path;

use bytes::Bytes;

/// The longest file. A trust store with all public authorities has a few hundred KiB.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads a whole file, following symbolic links. Fails if it is longer than [`FILE_BYTES_MAX`], or if its file system hangs.
pub async fn read(path: &Path) -> io::Result<Bytes> {
    #[cfg(madsim)]
    let content = crate::sim::world().files.read(path)?;
    #[cfg(not(madsim))]
    let content = real::read(path.to_owned()).await?;
    if content.len() as u64 <= FILE_BYTES_MAX {
        Ok(content)
    } else {
        Err(io::Error::other(format!("it is longer than {} MiB", FILE_BYTES_MAX >> 20)))
    }
}

#[cfg(not(madsim))]
mod real {
    use std::io::{self, Read};
    use std::path::PathBuf;

    use bytes::Bytes;
    use tokio::sync::Semaphore;

    use super::FILE_BYTES_MAX;
    use crate::clock::{self, Duration};
    use crate::task;

    const READ_TIMEOUT: Duration = Duration::from_secs(10);

    /// A hanging read blocks its thread, and callers retry. This semaphore bounds the number of such threads.
    static READERS: Semaphore = Semaphore::const_new(16);

    pub(super) async fn read(path: PathBuf) -> io::Result<Bytes> {
        let read = async {
            let permit = READERS.acquire().await.map_err(io::Error::other)?;
            task::blocking("read a file", move || {
                let _permit = permit;
                let mut content = Vec::new();
                std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
                Ok::<Bytes, io::Error>(content.into())
            })
            .await
        };
        clock::timeout_at(clock::now() + READ_TIMEOUT, read).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{remove_file, run, write_file};

    #[test]
    fn a_read_sees_the_present_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        run(|| async move {
            for content in ["first", "second"] {
                write_file(&path, content.as_bytes());
                assert_eq!(read(&path).await.unwrap(), content);
            }
            remove_file(&path);
            assert_eq!(read(&path).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        });
    }
}
