//! The recorded states of a disk's logs. Pure.
//!
//! A state belongs to a directory name, and outlives the key that its log has while it is open. The table remembers the latest
//! key of each name, so that syncs in the steady state need no name comparison.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use crate::dir::key_map::KeyMap;
use crate::dir::log_state::{LogState, LogStates};
use crate::durability::LogKey;

/// A log's position in the table. Another log may get it after a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogIndex(pub usize);

/// A log with a recorded state.
#[derive(Default)]
pub(super) struct KnownLog {
    pub name: Arc<str>,
    pub state: LogState,
    /// Bytes that were copied into the journal since the last fsync of one of the log's segments.
    pub copied_bytes: u64,
    key: Option<LogKey>,
}

#[derive(Default)]
pub(super) struct LogTable {
    logs: Vec<KnownLog>,
    free: Vec<LogIndex>,
    by_name: BTreeMap<Arc<str>, LogIndex>,
    by_key: KeyMap<LogIndex>,
}

impl LogTable {
    pub fn new(states: LogStates) -> LogTable {
        let mut table = LogTable::default();
        for (name, state) in states {
            let index = table.add(name);
            table[index].state = state;
        }
        table
    }

    fn add(&mut self, name: Arc<str>) -> LogIndex {
        let index = self.free.pop().unwrap_or_else(|| {
            self.logs.push(KnownLog::default());
            LogIndex(self.logs.len() - 1)
        });
        self[index].name = name.clone();
        self.by_name.insert(name, index);
        index
    }

    /// Finds the log with this name, for which `key` was registered.
    pub fn find(&self, key: LogKey, name: &str) -> Option<LogIndex> {
        self.by_key.get(&key).or_else(|| self.by_name.get(name)).copied()
    }

    /// Like [`LogTable::find`], but adds a missing log, and remembers the key.
    pub fn find_or_add(&mut self, key: LogKey, name: &Arc<str>) -> LogIndex {
        let index = self.find(key, name).unwrap_or_else(|| self.add(name.clone()));
        if self[index].key != Some(key) {
            if let Some(former) = self[index].key.replace(key) {
                self.by_key.remove(&former);
            }
            self.by_key.insert(key, index);
        }
        index
    }

    /// The state of the log that [`LogTable::find`] finds.
    pub fn state(&self, key: LogKey, name: &str) -> Option<&LogState> {
        self.find(key, name).map(|index| &self[index].state)
    }

    /// Resets a log's `copied_bytes`, and returns them.
    pub fn take_copied_bytes(&mut self, name: &str) -> u64 {
        self.by_name.get(name).map_or(0, |index| std::mem::take(&mut self.logs[index.0].copied_bytes))
    }

    /// Removes a log, and returns its former index and state.
    pub fn remove(&mut self, name: &str) -> Option<(LogIndex, LogState)> {
        let index = self.by_name.remove(name)?;
        let log = std::mem::take(&mut self[index]);
        if let Some(key) = log.key {
            self.by_key.remove(&key);
        }
        self.free.push(index);
        Some((index, log.state))
    }

    /// All logs, in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (LogIndex, &KnownLog)> {
        self.by_name.values().map(move |index| (*index, &self[*index]))
    }

    /// A copy of all states, for a checkpoint.
    pub fn states(&self) -> LogStates {
        self.iter().map(|(_, log)| (log.name.clone(), log.state.clone())).collect()
    }
}

impl Index<LogIndex> for LogTable {
    type Output = KnownLog;

    fn index(&self, index: LogIndex) -> &KnownLog {
        &self.logs[index.0]
    }
}

impl IndexMut<LogIndex> for LogTable {
    fn index_mut(&mut self, index: LogIndex) -> &mut KnownLog {
        &mut self.logs[index.0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::log_state::tests::flushed;

    #[test]
    fn a_state_outlives_its_keys_and_no_key_finds_the_next_log_at_its_index() {
        let mut table = LogTable::new([("a-0".into(), flushed(7))].into());
        let index = table.find_or_add(LogKey(1), &"a-0".into());
        assert_eq!(table.find_or_add(LogKey(2), &"a-0".into()), index);
        assert_eq!(table.remove("a-0"), Some((index, flushed(7))));

        assert_eq!(table.find_or_add(LogKey(3), &"b-0".into()), index);
        assert_eq!(table[index].state, LogState::default());
        assert_eq!([1, 2].map(|key| table.find(LogKey(key), "a-0")), [None, None]);
    }
}
