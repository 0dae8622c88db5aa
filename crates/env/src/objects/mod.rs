//! An object store: a directory, S3, GCS or Azure in production, and a map that all nodes share in simulation.
//!
//! Each call is one attempt. Callers retry, where the simulator sees it. A put or a delete that has failed may still take effect later.

#[cfg(not(madsim))]
mod cloud;
#[cfg(not(madsim))]
mod connector;
#[cfg(not(madsim))]
mod directory;
mod location;
#[cfg(not(madsim))]
mod real;
#[cfg(not(madsim))]
mod responses;
#[cfg(test)]
mod tests;

use std::{fmt, ops::Range, sync::Arc};

use bytes::Bytes;

pub(crate) use self::location::Location;
#[cfg(not(madsim))]
use self::real::Backend;
#[cfg(madsim)]
use crate::sim::objects::Backend;
use crate::{
    clock::{self, Instant},
    disk::Space,
    task,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreErrorKind {
    /// The URL or an option is invalid, or the bucket does not exist.
    Settings,
    NotFound,
    /// The store does not accept the credentials, or they do not permit this.
    Denied,
    /// The object is shorter than the range, or longer than the limit.
    Length,
    TimedOut,
    Unavailable,
}

/// A failure of the store. Its text names the store and what to check, and contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StoreError {
    kind: StoreErrorKind,
    text: String,
    is_transient: bool,
}

impl StoreError {
    pub(crate) fn new(kind: StoreErrorKind, text: impl Into<String>) -> Self {
        StoreError { kind, text: text.into(), is_transient: kind == StoreErrorKind::Unavailable }
    }

    /// Creates an error that persists until an operator intervenes, such as a full store.
    pub(crate) fn lasting(text: impl Into<String>) -> Self {
        StoreError { kind: StoreErrorKind::Unavailable, text: text.into(), is_transient: false }
    }

    /// An error in the store's settings. The text must contain no secret.
    pub fn settings(text: impl Into<String>) -> Self {
        StoreError::new(StoreErrorKind::Settings, text)
    }

    pub(crate) fn not_found() -> Self {
        StoreError::new(StoreErrorKind::NotFound, "the object does not exist")
    }

    pub(crate) fn length() -> Self {
        StoreError::new(StoreErrorKind::Length, "the object's length is not the expected one")
    }

    pub fn kind(&self) -> StoreErrorKind {
        self.kind
    }

    /// Returns whether the same request may succeed a moment later, within the same deadline.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }
}

/// The outcome of [`ObjectStore::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    Yes,
    /// The name is taken, and its object is unchanged.
    Exists,
    /// The store has no conditional puts. Nothing was written.
    Unsupported,
}

/// A part of a listing, in any order.
#[derive(Debug)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The token with which to ask for the next page. `None` on the last one.
    pub next: Option<String>,
}

/// An object in a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// The full name, with its folders.
    pub name: String,
    pub len: u64,
}

/// The part of an object that a get requests.
pub(crate) enum Wanted {
    Whole {
        bytes_max: u64,
    },
    /// Adjacent ranges.
    Parts(Vec<Range<u64>>),
}

/// The client of a bucket or a directory of objects. Cheap to clone. It has no thread, file or connection until it is used.
#[derive(Clone)]
pub struct ObjectStore {
    shown: Arc<str>,
    is_directory: bool,
    backend: Result<Arc<Backend>, StoreError>,
}

impl fmt::Debug for ObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl ObjectStore {
    /// Creates a client. `options` are the settings `rsm.config.*` without that prefix.
    /// If they or the URL are invalid, each call says so.
    pub fn new(url: &str, options: impl IntoIterator<Item = (String, String)>) -> ObjectStore {
        let location = Location::parse(url, options);
        let shown = location.as_ref().map_or("the object store".to_owned(), Location::shown);
        let is_directory = matches!(location, Ok(Location { place: location::Place::Directory(_), .. }));
        ObjectStore {
            shown: shown.into(),
            is_directory,
            backend: location.and_then(Backend::new).map(Arc::new),
        }
    }

    /// Checks the URL and the options, without asking the store.
    pub fn check(&self) -> Result<(), StoreError> {
        self.backend().map(drop)
    }

    /// The URL and the endpoint, for messages.
    pub fn location(&self) -> &str {
        &self.shown
    }

    /// Returns whether the store is a directory in the file system.
    pub fn is_directory(&self) -> bool {
        self.is_directory
    }

    /// Stores the concatenation of `parts`, atomically and durably.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>, deadline: Instant) -> Result<(), StoreError> {
        self.attempt("write", name, deadline, self.backend()?.put(name, parts, deadline)).await
    }

    /// Stores an object unless the name exists. Some stores ignore that condition, which can only be detected by creating one
    /// name twice.
    pub async fn create(&self, name: &str, content: Bytes, deadline: Instant) -> Result<Created, StoreError> {
        self.attempt("write", name, deadline, self.backend()?.create(name, content, deadline)).await
    }

    /// Reads exactly this range.
    pub async fn get(&self, name: &str, range: Range<u64>, deadline: Instant) -> Result<Bytes, StoreError> {
        Ok(self.get_parts(name, Vec::from([range]), deadline).await?.pop().unwrap_or_default())
    }

    /// Reads adjacent ranges with one request. Each gets its own allocation, so that it can be freed alone.
    pub async fn get_parts(
        &self,
        name: &str,
        ranges: Vec<Range<u64>>,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, StoreError> {
        assert!(ranges.is_sorted_by(|one, next| one.end == next.start), "the ranges are adjacent");
        if ranges.iter().all(Range::is_empty) {
            return Ok(vec![Bytes::new(); ranges.len()]);
        }
        self.attempt("read", name, deadline, self.backend()?.get(name, Wanted::Parts(ranges))).await
    }

    /// Reads an object of at most `bytes_max` bytes.
    pub async fn get_whole(
        &self,
        name: &str,
        bytes_max: u64,
        deadline: Instant,
    ) -> Result<Bytes, StoreError> {
        let get = self.backend()?.get(name, Wanted::Whole { bytes_max });
        Ok(self.attempt("read", name, deadline, get).await?.pop().unwrap_or_default())
    }

    /// The first `limit` objects in `folder` and its subfolders whose names follow `after`, in the order of their names.
    pub async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<Listed>, StoreError> {
        let folder = with_slash(folder);
        let list = self.backend()?.list(&folder, after.unwrap_or_default(), limit);
        self.attempt("list", &folder, deadline, list).await
    }

    /// All objects in `folder` and its subfolders, sorted.
    pub async fn list_all(&self, folder: &str, deadline: Instant) -> Result<Vec<Listed>, StoreError> {
        all_pages(|token| self.list_page(folder, token, deadline)).await
    }

    /// One page of [`ObjectStore::list_all`]. The first has no token.
    pub async fn list_page(
        &self,
        folder: &str,
        token: Option<String>,
        deadline: Instant,
    ) -> Result<Page<Listed>, StoreError> {
        let folder = with_slash(folder);
        self.attempt("list", &folder, deadline, self.backend()?.list_page(&folder, token)).await
    }

    /// The names of the folders directly in `folder`, sorted. The root is "".
    pub async fn folders(&self, folder: &str, deadline: Instant) -> Result<Vec<String>, StoreError> {
        all_pages(|token| self.folders_page(folder, token, deadline)).await
    }

    /// One page of [`ObjectStore::folders`]. The first has no token.
    pub async fn folders_page(
        &self,
        folder: &str,
        token: Option<String>,
        deadline: Instant,
    ) -> Result<Page<String>, StoreError> {
        let folder = with_slash(folder);
        self.attempt("list", &folder, deadline, self.backend()?.folders_page(&folder, token)).await
    }

    /// Deletes the objects in any order, and ignores missing ones.
    pub async fn delete(&self, names: &[String], deadline: Instant) -> Result<(), StoreError> {
        let Some(first) = names.first() else { return Ok(()) };
        self.attempt("delete", first, deadline, self.backend()?.delete(names)).await
    }

    /// The space of a directory's file system. `None` if the store states no size.
    pub async fn space(&self, deadline: Instant) -> Result<Option<Space>, StoreError> {
        if !self.is_directory {
            return Ok(None);
        }
        self.attempt("measure", ".", deadline, self.backend()?.space()).await
    }

    fn backend(&self) -> Result<&Arc<Backend>, StoreError> {
        self.backend.as_ref().map_err(Clone::clone)
    }

    async fn attempt<T>(
        &self,
        verb: &str,
        name: &str,
        deadline: Instant,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let what = || format!("the object store to {verb} {name:?}");
        // A process that was paused must not start a request whose deadline has already passed.
        let response = if clock::now() < deadline {
            task::wait(what, clock::timeout_at(deadline, request)).await
        } else {
            Err(clock::Elapsed)
        };
        let response =
            response.unwrap_or_else(|_| Err(StoreError::new(StoreErrorKind::TimedOut, "no answer in time")));
        response.map_err(|cause| {
            let text = format!("cannot {verb} {name:?} in {}: {cause}", self.shown);
            StoreError { text, ..cause }
        })
    }
}

async fn all_pages<T: Ord, F: Future<Output = Result<Page<T>, StoreError>>>(
    list: impl Fn(Option<String>) -> F,
) -> Result<Vec<T>, StoreError> {
    let Page { mut items, mut next } = list(None).await?;
    while next.is_some() {
        let page = list(next).await?;
        items.extend(page.items);
        next = page.next;
    }
    items.sort_unstable();
    items.dedup();
    Ok(items)
}

/// Returns the prefix of all names in a folder.
pub(crate) fn with_slash(folder: &str) -> String {
    match folder.trim_end_matches('/') {
        "" => String::new(),
        folder => format!("{folder}/"),
    }
}
