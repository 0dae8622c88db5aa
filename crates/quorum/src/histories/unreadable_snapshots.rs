//! A leader whose snapshot cannot be read when a follower needs it.

use super::world::World;
use crate::core::Event;

impl World {
    /// Returns the entries that the follower lacks in the end. Nothing is proposed after the loss.
    fn lag_after_an_unreadable_snapshot(&mut self) -> Result<u64, String> {
        self.configure = |config| {
            config.snapshot_entries = 1;
            config.tail_entries = 0;
        };
        let leader = self.first_leader()?;
        let follower = (leader + 1) % self.size();
        self.crash(follower);
        for round in 0..20 {
            if round < 10 {
                self.propose(leader, None)?;
            }
            self.round()?;
        }

        let applied =
            |world: &World, at: usize| world.nodes[at].core.as_ref().map_or(0, |core| core.status().applied);
        let index = self.nodes[leader].disk.lose_snapshot().ok_or("there is no snapshot")?;
        assert_eq!(index, applied(self, leader), "no entry calls for a newer snapshot");
        self.event(leader, Event::SnapshotUnreadable { index })?;
        self.start(follower)?;
        (0..20).try_for_each(|_| self.round())?;

        let lag = applied(self, leader) - applied(self, follower);
        // Its WAL records two snapshots at one index.
        self.crash(leader);
        self.nodes[leader].disk.recover().map_err(|error| format!("{error:?}"))?;
        Ok(lag)
    }
}

#[test]
fn an_unreadable_snapshot_is_written_anew_even_without_a_new_entry() {
    for mut world in (1..20).map(World::new).filter(|world| world.size() >= 3) {
        assert_eq!(world.lag_after_an_unreadable_snapshot(), Ok(0));
    }
}
