//! The registration of the broker that last used a data directory. An old copy of the directory holds an earlier registration
//! than the cluster's metadata does.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_protocol::types::BrokerEpoch;
use uuid::Uuid;

use super::LogDir;
use super::error::DirError;
use crate::frames;
use crate::log_id::LogId;

const FILE: &str = ".norn-last-run";
const SEQUENCE: u64 = 1;

/// A registration of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRun {
    /// The number of the cluster's recoveries from a lost majority. Epochs are comparable only if this number is equal.
    pub recovery: u32,
    pub epoch: BrokerEpoch,
}

impl LastRun {
    fn encode(self) -> Vec<Bytes> {
        let mut payload = BytesMut::new();
        payload.put_u32_le(self.recovery);
        payload.put_i64_le(self.epoch.0);
        let payload = payload.freeze();
        vec![frames::header(SEQUENCE, std::slice::from_ref(&payload)), payload]
    }

    fn decode(bytes: &Bytes) -> Option<LastRun> {
        let mut payload = frames::scan(bytes, 0, Some(SEQUENCE)).frames.pop()?.payload;
        let recovery = payload.try_get_u32_le().ok()?;
        let epoch = BrokerEpoch(payload.try_get_i64_le().ok()?);
        Some(LastRun { recovery, epoch })
    }
}

impl LogDir {
    /// Reads the recorded run; `None` if its file is missing or corrupt.
    pub async fn last_run(&self) -> Result<Option<LastRun>, DirError> {
        Ok(self.files.read(FILE).await?.and_then(|bytes| LastRun::decode(&bytes)))
    }

    /// Removes the recorded run, durably. A full disk does not prevent that.
    pub async fn forget_run(&self) -> Result<(), DirError> {
        let exists = self.disk().exists(FILE).await.map_err(self.files.error("looking up", FILE))?;
        if exists {
            self.files.remove(FILE).await?;
        }
        Ok(())
    }

    /// Records a run, durably.
    pub async fn note_run(&self, run: LastRun) -> Result<(), DirError> {
        self.files.replace(FILE, run.encode()).await
    }

    /// Gives the directory a new id, durably, so that the controller no longer relies on its replicas. The metadata log keeps its
    /// id in the quorum.
    pub async fn renew_id(&mut self) -> Result<(), DirError> {
        self.change_meta(|meta| {
            if meta.had_metadata_log {
                meta.metadata_log_id = Some(meta.quorum_id());
            }
            meta.directory_id = Uuid::from_bytes(norn_env::rand::uuid_bytes());
        })
        .await
    }

    /// Returns whether an earlier process had this log open in this directory. That is not so for a log that an operator has
    /// moved here.
    pub fn has_hosted(&self, log: &LogId) -> bool {
        self.logs.contains_key(log.dir_name().as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_reads_back_unless_a_bit_has_flipped() {
        let run = LastRun { recovery: 2, epoch: BrokerEpoch(17) };
        let bytes = run.encode().concat();
        assert_eq!(LastRun::decode(&bytes.clone().into()), Some(run));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(LastRun::decode(&flipped.into()), None);
        }
    }
}
