//! The whole replicated state: the quorum's membership, and the application's state machine. The first chunk of a snapshot holds
//! the membership, and all others belong to the application.

use crate::StateMachine;
use crate::error::Fatal;
use crate::members::Members;
use bytes::Bytes;

/// The quorum's membership, together with the application's state machine.
#[derive(Debug, Default)]
pub(crate) struct Replicated<S> {
    pub members: Members,
    pub user: S,
    /// Members of the snapshot that is being restored.
    restoring: Option<Members>,
}

impl<S> Replicated<S> {
    pub fn new(user: S) -> Replicated<S> {
        Replicated { members: Members::default(), user, restoring: None }
    }
}

impl<S: StateMachine> StateMachine for Replicated<S> {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, Fatal> {
        self.user.apply(index, command)
    }

    fn publish(&mut self) {
        self.user.publish();
    }

    fn snapshot(&self, chunk_bytes: usize) -> Box<dyn Iterator<Item = Bytes> + Send> {
        Box::new(std::iter::once(self.members.encode()).chain(self.user.snapshot(chunk_bytes)))
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal> {
        match self.restoring {
            Some(_) => self.user.restore_chunk(chunk),
            None => {
                self.restoring = Some(Members::decode(chunk)?);
                Ok(())
            }
        }
    }

    fn restore_end(&mut self) -> Result<(), Fatal> {
        let members = self.restoring.take();
        self.members = members.ok_or_else(|| Fatal("the members of the quorum are missing".to_owned()))?;
        self.user.restore_end()
    }
}
