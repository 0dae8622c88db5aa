//! Requests to the controller about several items, such as topics: one result for each item.

use std::collections::BTreeSet;

use norn_core::controller::{Failure, Response};
use norn_node::controller::RequestError;

/// The results of all items, in the order of the request.
pub(in crate::api) enum ItemResults<T> {
    Each(std::vec::IntoIter<Result<T, Failure>>),
    /// The whole request failed, so each item has the same failure.
    AllFailed(Failure),
}

impl<T> ItemResults<T> {
    /// The result of the next item.
    pub fn next(&mut self) -> Result<T, Failure> {
        match self {
            ItemResults::Each(results) => {
                results.next().expect("the controller must return a result for each item")
            }
            ItemResults::AllFailed(failure) => Err(failure.clone()),
        }
    }
}

impl<T> From<Result<Vec<Result<T, Failure>>, RequestError>> for ItemResults<T> {
    fn from(response: Result<Vec<Result<T, Failure>>, RequestError>) -> Self {
        match response {
            Ok(results) => ItemResults::Each(results.into_iter()),
            Err(error) => ItemResults::AllFailed(error.into()),
        }
    }
}

impl From<Result<Response, RequestError>> for ItemResults<()> {
    fn from(response: Result<Response, RequestError>) -> Self {
        match response {
            Ok(Response::Items(results)) => ItemResults::Each(results.into_iter()),
            Ok(other) => ItemResults::AllFailed(RequestError::unexpected(&other).into()),
            Err(error) => ItemResults::AllFailed(error.into()),
        }
    }
}

/// The items that a request names more than once.
pub(in crate::api) fn duplicates<K: Ord + Clone>(items: impl Iterator<Item = K>) -> BTreeSet<K> {
    let mut seen = BTreeSet::new();
    let mut repeated = BTreeSet::new();
    for item in items {
        let is_new = seen.insert(item.clone());
        if !is_new {
            repeated.insert(item);
        }
    }
    repeated
}
