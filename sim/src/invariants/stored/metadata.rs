//! `image-equal`: the metadata at an index are the same on all nodes, in the controller, and after a round trip through a snapshot.
//! States are compared as values, so that includes each derived index and each future field. This module performs no I/O.

use std::collections::BTreeMap;

use norn_core::metadata::{Batch, State};
use norn_protocol::types::NodeId;

use super::Breach;

const CHECKER: &str = "image-equal";
/// The bytes of metadata that may be compared for each entry of the log.
const BYTES_PER_ENTRY: u64 = 512;
/// The lines of each state that a finding shows, before their first difference and from it on.
const LINES_SHOWN: usize = 8;

#[derive(Default)]
pub(super) struct MetadataCheck {
    /// The states at the indexes that are compared, with the node that had each one first.
    samples: BTreeMap<u64, (NodeId, State)>,
    /// The next sample is taken after this index.
    skipped_until: u64,
    /// The index of each node's present state.
    applied: BTreeMap<NodeId, u64>,
    pub has_two_histories: bool,
}

impl MetadataCheck {
    /// Checks a state that a node publishes.
    pub fn applied(&mut self, node: NodeId, state: &State) -> Option<Breach> {
        let index = state.image().applied();
        self.applied.insert(node, index);
        if index <= self.skipped_until {
            return self.compare_with_sample("another node", state);
        }

        self.skipped_until = index + 2 + state.image().bytes() as u64 / BYTES_PER_ENTRY;
        self.samples.insert(index, (node, state.clone()));
        match State::restore(state.snapshot(1 << 20)) {
            Ok(restored) => compare(node, state, "its snapshot", &restored),
            Err(error) => Some(Breach {
                checker: CHECKER,
                kind: "a metadata snapshot cannot be restored".to_owned(),
                detail: format!("at entry {index}: {error}"),
            }),
        }
    }

    /// Checks the state of a controller whose batches are all committed.
    pub fn decides_on(&self, node: NodeId, state: &State) -> Option<Breach> {
        let index = *self.applied.get(&node)?;
        if !self.samples.contains_key(&index) || index <= state.image().applied() {
            return None;
        }
        // The controller does not learn the indexes of its batches.
        let mut state = state.clone();
        state.apply(index, &Batch { records: vec![] }).expect("an empty batch contradicts nothing");
        self.compare_with_sample("the controller", &state)
    }

    fn compare_with_sample(&self, owner: &str, state: &State) -> Option<Breach> {
        if self.has_two_histories {
            return None;
        }
        let (node, sample) = self.samples.get(&state.image().applied())?;
        compare(*node, sample, owner, state)
    }
}

/// Compares the state of `node` with that of another `owner`.
fn compare(node: NodeId, applied: &State, owner: &str, other: &State) -> Option<Breach> {
    if applied == other {
        return None;
    }
    let texts = [applied, other].map(|state| format!("{state:#?}"));
    let common = texts[0].lines().zip(texts[1].lines()).take_while(|(one, other)| one == other).count();
    let [expected, found] = texts.map(|text| {
        let shown = text.lines().skip(common.saturating_sub(LINES_SHOWN)).take(2 * LINES_SHOWN);
        shown.map(str::trim).collect::<Vec<_>>().join(" ")
    });
    let index = applied.image().applied();
    Some(Breach {
        checker: CHECKER,
        kind: format!("the applied metadata differs from the metadata of {owner}"),
        detail: format!("at entry {index}\n  node {node} has … {expected} …\n  {owner} has … {found} …"),
    })
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::Record;

    use super::*;

    fn state(index: u64, cluster_id: &str) -> State {
        let mut state = State::new();
        let records = vec![Record::Cluster { cluster_id: cluster_id.to_owned() }];
        state.apply(index, &Batch { records }).unwrap();
        state
    }

    #[test]
    fn nodes_and_the_controller_must_agree_at_an_index() {
        let mut check = MetadataCheck::default();
        assert!(check.applied(NodeId(1), &state(5, "one")).is_none());
        assert!(check.applied(NodeId(2), &state(5, "one")).is_none());
        assert!(check.applied(NodeId(3), &state(5, "two")).unwrap().detail.contains("two"));
        assert!(check.decides_on(NodeId(1), &state(2, "one")).is_none());
        assert!(check.decides_on(NodeId(1), &state(2, "two")).is_some());
    }
}
