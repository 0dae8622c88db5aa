//! Tracks which partitions of a group have an owner.
//!
//! One member may get or release all partitions of a large group in one step. So neighbouring partitions share an entry of
//! the persistent map.

use imbl::OrdMap;
use norn_protocol::{PartitionId, TopicId};

use crate::group::records::Owned;

const BLOCK_LEN: usize = 32;

/// The number of members that own each partition: 1 at most, unless the log has lost records. Counting makes the result
/// independent of the order of releases and acquisitions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Owners(OrdMap<(TopicId, i32), [u8; BLOCK_LEN]>);

impl Owners {
    pub(super) fn contains(&self, partition: &PartitionId) -> bool {
        let (block, at) = place(partition);
        self.0.get(&block).is_some_and(|counts| counts[at] != 0)
    }

    pub(super) fn acquire(&mut self, owned: &Owned) {
        self.change(owned, u8::wrapping_add);
    }

    pub(super) fn release(&mut self, owned: &Owned) {
        self.change(owned, u8::wrapping_sub);
    }

    fn change(&mut self, owned: &Owned, change: fn(u8, u8) -> u8) {
        let places: Vec<_> = owned.keys().map(place).collect();
        for neighbours in places.chunk_by(|one, next| one.0 == next.0) {
            let block = neighbours[0].0;
            let mut counts = self.0.get(&block).copied().unwrap_or_default();
            for &(_, at) in neighbours {
                counts[at] = change(counts[at], 1);
            }
            if counts == [0; BLOCK_LEN] {
                self.0.remove(&block);
            } else {
                self.0.insert(block, counts);
            }
        }
    }
}

/// The key of a partition's block, and its place in it.
fn place(id: &PartitionId) -> ((TopicId, i32), usize) {
    let len = BLOCK_LEN as i32;
    let block = id.index.0.div_euclid(len);
    let at = id.index.0.rem_euclid(len) as usize;
    ((id.topic, block), at)
}

#[cfg(test)]
mod tests {
    use norn_protocol::PartitionIndex;

    use super::*;

    #[test]
    fn a_partition_is_owned_until_its_last_owner_releases_it() {
        let partition = |index| PartitionId::new(TopicId::NONE, PartitionIndex(index));
        let owned =
            |indexes: &[i32]| -> Owned { indexes.iter().map(|index| (partition(*index), 1)).collect() };
        let first = owned(&[-1, 0, 31, 32, i32::MAX]);
        let second = owned(&[32, 33]);
        let mut owners = Owners::default();
        owners.acquire(&first);
        owners.acquire(&second);
        assert!(first.keys().all(|key| owners.contains(key)) && !owners.contains(&partition(1)));
        owners.release(&first);
        assert_eq!(
            (-40..70).filter(|index| owners.contains(&partition(*index))).collect::<Vec<_>>(),
            [32, 33]
        );
        owners.release(&second);
        assert_eq!(owners, Owners::default());
    }
}
