//! The broker's only interface to the object store. It retries requests that fail or stall, and reloads the store's key files.
//!
//! An abandoned attempt may still take effect after its call has returned, even after a success. So two changes of one name may
//! arrive in either order.

mod client;
mod key_files;
mod repeater;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{TryStreamExt, stream::FuturesUnordered};
use norn_config::TierSettings;
use norn_env::{
    clock::{self, Duration, Instant},
    disk::Space,
    objects::{Created, Listed, ObjectStore, Page, StoreError},
};
use norn_node::metrics::Metrics;

use self::{
    client::StoreClient,
    repeater::{Repeater, Transfer},
};

/// A request of this size may take twice as long as an empty one.
const BYTES_PER_TIMEOUT: f64 = 32.0 * 1024.0 * 1024.0;
/// The maximum number of concurrent requests for one delete call on a bucket.
const DELETES_AT_ONCE: usize = 20;
/// The maximum number of pages that extend a listing's deadline. A page has up to 1,000 names.
const EXTENDING_PAGES_MAX: usize = 10_000;

/// An [`ObjectStore`] that retries failed calls. Cloning is cheap.
#[derive(Clone)]
pub struct Objects {
    client: Arc<StoreClient>,
    repeater: Arc<Repeater>,
    timeout: Duration,
}

impl Objects {
    /// A broker calls this once, so that all users of the store share the state of its keys.
    pub fn new(settings: &TierSettings, metrics: &Metrics) -> Objects {
        let metrics = &metrics.store;
        let client = Arc::new(StoreClient::new(settings, metrics.key_errors.clone()));
        let repeater = Arc::new(Repeater::new(client.clone(), metrics.retries.clone()));
        Objects { client, repeater, timeout: settings.request_timeout }
    }

    /// Returns a handle to the same store with a separate limit on hedged (duplicated) large reads.
    pub fn with_own_limit(&self, metrics: &Metrics) -> Objects {
        let repeater = Arc::new(Repeater::new(self.client.clone(), metrics.store.retries.clone()));
        Objects { repeater, ..self.clone() }
    }

    /// Returns a message for the health report while the key files cannot be used.
    pub fn health_issue(&self) -> Option<String> {
        self.client.health_issue()
    }

    /// The URL and the endpoint, for messages.
    pub fn location(&self) -> &str {
        self.client.location()
    }

    pub fn is_directory(&self) -> bool {
        self.client.is_directory()
    }

    /// The deadline of a request of this size that begins now.
    pub fn deadline_for(&self, bytes: u64) -> Instant {
        clock::now() + self.timeout + self.timeout.mul_f64(bytes as f64 / BYTES_PER_TIMEOUT)
    }

    /// Stores the concatenation of `parts`. A large put that gets no response ends as timed out, so that the caller can try a smaller one.
    pub async fn put(&self, name: &str, parts: Vec<Bytes>, deadline: Instant) -> Result<(), StoreError> {
        let bytes = parts.iter().map(Bytes::len).sum::<usize>() as u64;
        let parts = &parts;
        let put = move |store: ObjectStore| async move { store.put(name, parts.clone(), deadline).await };
        self.repeater.run(Transfer::upload(bytes), deadline, put).await
    }

    /// Stores an object unless its name exists. The existing object may be from an earlier attempt of this call: compare its content.
    pub async fn create(&self, name: &str, content: Bytes, deadline: Instant) -> Result<Created, StoreError> {
        let content = &content;
        let create =
            move |store: ObjectStore| async move { store.create(name, content.clone(), deadline).await };
        self.repeater.run(Transfer::upload(content.len() as u64), deadline, create).await
    }

    /// Reads exactly this range.
    pub async fn get(&self, name: &str, range: Range<u64>, deadline: Instant) -> Result<Bytes, StoreError> {
        Ok(self.get_parts(name, Vec::from([range]), deadline).await?.pop().unwrap_or_default())
    }

    /// Reads adjacent ranges with one request.
    pub async fn get_parts(
        &self,
        name: &str,
        ranges: Vec<Range<u64>>,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, StoreError> {
        let bytes: u64 = ranges.iter().map(|range| range.end.saturating_sub(range.start)).sum();
        // No request would reach the store, so the result must not count as proof that new keys work.
        if bytes == 0 {
            return Ok(vec![Bytes::new(); ranges.len()]);
        }
        let ranges = &ranges;
        let get =
            move |store: ObjectStore| async move { store.get_parts(name, ranges.clone(), deadline).await };
        self.repeater.run(Transfer::download(bytes), deadline, get).await
    }

    /// Reads an object of at most `bytes_max` bytes. It is expected to be small: read a large one by its range.
    pub async fn get_whole(
        &self,
        name: &str,
        bytes_max: u64,
        deadline: Instant,
    ) -> Result<Bytes, StoreError> {
        let get = move |store: ObjectStore| async move { store.get_whole(name, bytes_max, deadline).await };
        self.repeater.run(Transfer::Small, deadline, get).await
    }

    /// Up to `limit` objects in `folder` whose names follow `after`. For more than 1,000, use [`Objects::list_all`].
    pub async fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<Listed>, StoreError> {
        let list = move |store: ObjectStore| async move { store.list(folder, after, limit, deadline).await };
        self.repeater.run(Transfer::Small, deadline, list).await
    }

    /// All objects in `folder` and its subfolders, sorted. The deadline is for the first page, and each later page gets as much time.
    pub async fn list_all(&self, folder: &str, deadline: Instant) -> Result<Vec<Listed>, StoreError> {
        let list = move |store: ObjectStore, token: Option<String>, deadline: Instant| async move {
            store.list_page(folder, token, deadline).await
        };
        self.all_pages(deadline, list).await
    }

    /// The names of the folders directly in `folder`, sorted. The deadline applies as in [`Objects::list_all`].
    pub async fn folders(&self, folder: &str, deadline: Instant) -> Result<Vec<String>, StoreError> {
        let list = move |store: ObjectStore, token: Option<String>, deadline: Instant| async move {
            store.folders_page(folder, token, deadline).await
        };
        self.all_pages(deadline, list).await
    }

    /// Deletes the objects in any order, and ignores missing ones. The deadline is for all of them.
    pub async fn delete(&self, names: &[String], deadline: Instant) -> Result<(), StoreError> {
        if self.is_directory() {
            return self.delete_together(names, deadline).await;
        }

        // In a bucket, each name can fail separately, so a long list would never succeed as a whole.
        let mut running = FuturesUnordered::new();
        for name in names {
            running.push(self.delete_together(std::slice::from_ref(name), deadline));
            if running.len() == DELETES_AT_ONCE {
                running.try_next().await?;
            }
        }
        while running.try_next().await?.is_some() {}
        Ok(())
    }

    /// The space of a directory's file system. `None` if the store states no size.
    pub async fn space(&self, deadline: Instant) -> Result<Option<Space>, StoreError> {
        // No request would reach a bucket, so the result must not count as proof that new keys work.
        if !self.is_directory() {
            return Ok(None);
        }
        let measure = move |store: ObjectStore| async move { store.space(deadline).await };
        self.repeater.run(Transfer::Small, deadline, measure).await
    }

    async fn delete_together(&self, names: &[String], deadline: Instant) -> Result<(), StoreError> {
        let delete = move |store: ObjectStore| async move { store.delete(names, deadline).await };
        self.repeater.run(Transfer::Small, deadline, delete).await
    }

    /// Reads all pages of a listing. If a page fails, only that page is retried.
    async fn all_pages<T: Ord, F: Future<Output = Result<Page<T>, StoreError>>>(
        &self,
        mut deadline: Instant,
        list: impl Fn(ObjectStore, Option<String>, Instant) -> F,
    ) -> Result<Vec<T>, StoreError> {
        let page_timeout = deadline.saturating_duration_since(clock::now());
        let mut items: Vec<T> = vec![];
        let mut token: Option<String> = None;
        for pages in 1usize.. {
            let next_page = |store: ObjectStore| list(store, token.clone(), deadline);
            let page = self.repeater.run(Transfer::Small, deadline, next_page).await?;
            items.extend(page.items);
            token = page.next;
            if token.is_none() {
                break;
            }
            if pages <= EXTENDING_PAGES_MAX {
                deadline = clock::now() + page_timeout;
            }
        }

        // A store promises no order, and may name a folder on several pages.
        items.sort_unstable();
        items.dedup();
        Ok(items)
    }
}
