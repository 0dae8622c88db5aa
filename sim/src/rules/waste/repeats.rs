//! Detects work without progress: repeated identical requests to the object store, and metadata entries that change nothing.

use std::any::Any;
use std::collections::BTreeMap;

use norn_core::metadata::{Batch, Record, State};
use norn_env::sim::activity::RequestedListing;
use norn_env::sim::node;
use norn_env::sim::objects::RequestedChange;
use norn_env::sync::Mutex;

use super::Figure;

/// The number of identical requests per measurement window that races and an operator's polling explain.
const REQUESTS_MAX: u64 = 40;
/// The further ones in each interval of the store's lease.
const REQUESTS_PER_INTERVAL: u64 = 2;
/// The maximum number of entries without effect per measurement window. Clients may set a value that is already set.
const FUTILE_MAX: u64 = 5;

#[derive(Default)]
pub(super) struct Repeats {
    /// The requests of this window, by the key of their node and their description.
    requests: BTreeMap<(u64, String), u64>,
    /// The entries without effect in this window, by the name of their first record.
    futile: BTreeMap<&'static str, u64>,
    /// The name of the last entry that each node has applied since it last published an image.
    unpublished: BTreeMap<u64, &'static str>,
    newest: State,
}

impl Repeats {
    /// Takes the lock only for the few observations that matter here.
    pub fn observe(shared: &Mutex<Self>, value: &dyn Any) {
        let request = |what: String| *shared.lock().requests.entry((node::current(), what)).or_default() += 1;
        if let Some(change) = value.downcast_ref::<RequestedChange>() {
            request(format!("changes {}", change.name));
        } else if let Some(listing) = value.downcast_ref::<RequestedListing>() {
            request(format!("lists {} after {:?}", listing.folder, listing.after));
        } else if let Some(batch) = value.downcast_ref::<Batch>() {
            // The outcomes of requests are kept beside the image.
            let first = batch.records.iter().find(|record| !matches!(record, Record::RequestOutcome { .. }));
            if let Some(record) = first {
                shared.lock().unpublished.insert(node::current(), record.name());
            }
        } else if let Some(state) = value.downcast_ref::<State>() {
            shared.lock().published(node::current(), state);
        }
    }

    fn published(&mut self, key: u64, state: &State) {
        let Some(last) = self.unpublished.remove(&key) else { return };
        if state.image().applied() <= self.newest.image().applied() {
            return;
        }
        // An empty entry leaves the older image as it is, but for its index.
        let mut before = std::mem::replace(&mut self.newest, state.clone());
        let advanced = before.apply(state.image().applied(), &Batch { records: vec![] });
        if advanced.is_ok() && before.image() == state.image() {
            *self.futile.entry(last).or_default() += 1;
        }
    }

    /// Ends a window, and returns what was repeated most in it.
    pub fn take_figures(&mut self, lease_intervals: u64) -> Vec<Figure> {
        let mut figures = vec![];
        let requests = std::mem::take(&mut self.requests);
        if let Some(((key, what), value)) = requests.into_iter().max_by_key(|(_, count)| *count) {
            let subject = format!("{} {what}", node::name(key));
            let bound = REQUESTS_MAX + REQUESTS_PER_INTERVAL * lease_intervals;
            figures.push(Figure { kind: "identical requests to the object store", subject, value, bound });
        }
        for (name, value) in std::mem::take(&mut self.futile) {
            let subject = format!("{name}, up to entry {}", self.newest.image().applied());
            figures.push(Figure {
                kind: "metadata entries without effect",
                subject,
                value,
                bound: FUTILE_MAX,
            });
        }
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_without_effect_counts_once_for_all_nodes() {
        for entries in [FUTILE_MAX, FUTILE_MAX + 1] {
            let mut repeats = Repeats::default();
            let mut state = State::new();
            for index in 1..=entries {
                state.apply(index, &Batch { records: vec![] }).unwrap();
                for key in 1..=3 {
                    repeats.unpublished.insert(key, "Config");
                    repeats.published(key, &state);
                }
            }
            assert_eq!(repeats.take_figures(1)[0].is_excess(), entries > FUTILE_MAX);
        }
    }
}
