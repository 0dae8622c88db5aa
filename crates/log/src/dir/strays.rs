//! Measures the disk space of stray log directories: logs that were quarantined, for example because the metadata does not assign
//! them to this node, or because they have lost records. Only an operator removes them.

use std::io::ErrorKind;

use super::LogDir;
use super::error::DirError;

impl LogDir {
    /// Returns the size of the stray directories found at startup or renamed since. Reads nothing if there are none.
    pub async fn stray_bytes(&self) -> Result<u64, DirError> {
        let names = self.strays.lock().clone();
        let mut bytes = 0;
        for name in names {
            match self.disk().list(&name).await {
                Ok(files) => bytes += files.iter().map(|file| file.len).sum::<u64>(),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.strays.lock().remove(&name);
                }
                Err(error) => return Err(self.files.error("listing", &name)(error)),
            }
        }
        Ok(bytes)
    }
}
