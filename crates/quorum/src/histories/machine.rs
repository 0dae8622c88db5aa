//! A state machine that stores the commands that it has applied.

use crate::StateMachine;
use crate::error::Fatal;
use bytes::Bytes;

/// The applied commands with their indexes, in order. Each command has 8 bytes.
#[derive(Debug, Default)]
pub(super) struct Commands {
    pub applied: Vec<(u64, u64)>,
    restoring: Vec<(u64, u64)>,
}

impl StateMachine for Commands {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, Fatal> {
        let command = command.try_into().map_err(|_| Fatal("not a command".to_owned()))?;
        self.applied.push((index, u64::from_le_bytes(command)));
        Ok(Bytes::copy_from_slice(&index.to_le_bytes()))
    }

    fn snapshot(&self, _: usize) -> Box<dyn Iterator<Item = Bytes> + Send> {
        let chunk = |some: &[(u64, u64)]| -> Bytes {
            some.iter()
                .flat_map(|(index, command)| [index.to_le_bytes(), command.to_le_bytes()].concat())
                .collect()
        };
        let chunks: Vec<Bytes> = self.applied.chunks(4).map(chunk).collect();
        Box::new(chunks.into_iter())
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal> {
        let number =
            |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes).map_err(|_| Fatal("a chunk".to_owned()));
        for pair in chunk.chunks(16) {
            self.restoring.push((number(&pair[..8])?, number(&pair[8..])?));
        }
        Ok(())
    }

    fn restore_end(&mut self) -> Result<(), Fatal> {
        self.applied = std::mem::take(&mut self.restoring);
        Ok(())
    }
}
