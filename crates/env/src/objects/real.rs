//! The production back end, on `object_store`.
//!
//! Requests run on threads of their own, since encrypting or hashing one object takes far longer than a client may wait.

use std::{
    fs,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::{
    Error, GetOptions, GetResultPayload, ObjectStore, PutMode, PutOptions, PutPayload,
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore},
    local::LocalFileSystem,
    path::Path,
    prefix::PrefixStore,
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{OnceCell, Semaphore, oneshot},
};

use super::{
    Created, Listed, Page, StoreError, StoreErrorKind, Wanted,
    cloud::{self, Bucket},
    directory,
    location::{Location, Place},
    responses, with_slash,
};
use crate::{
    clock::Instant,
    disk::{Space, calls},
    os, task,
};

/// Threads that start with their first request.
struct Pool {
    name: &'static str,
    /// How much the threads' nice value is raised, so that other threads have priority.
    nice: i32,
    runtime: OnceLock<Runtime>,
    /// Bounds the requests to a directory store. If the file system hangs, each request keeps its thread and memory while callers
    /// retry.
    in_directory: Semaphore,
}

static PUTS: Pool = Pool::new("norn-store-put", 10, 4);
static OTHERS: Pool = Pool::new("norn-store", 0, 8);

/// The threads of a pool, at most. Each moves about a gigabyte a second.
const THREADS_MAX: usize = 4;

impl Pool {
    const fn new(name: &'static str, nice: i32, in_directory: usize) -> Pool {
        Pool { name, nice, runtime: OnceLock::new(), in_directory: Semaphore::const_new(in_directory) }
    }

    fn runtime(&'static self) -> io::Result<&'static Runtime> {
        if self.runtime.get().is_none() {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(task::threads().min(THREADS_MAX)).thread_name(self.name).enable_all();
            builder.on_thread_start(move || os::lower_thread_priority(self.nice));
            if let Err(second) = self.runtime.set(builder.build()?) {
                second.shutdown_background();
            }
        }
        Ok(self.runtime.get().expect("the value was just set"))
    }
}

/// The store's clients. A connection runs on the pool that opened it, so puts share no connection with other requests.
struct Clients {
    puts: Arc<dyn ObjectStore>,
    others: Arc<dyn ObjectStore>,
    /// `None` for a directory.
    pages: Option<Arc<dyn PaginatedListStore>>,
}

impl Clients {
    fn open(location: &Location) -> Result<Clients, Failure> {
        match &location.place {
            Place::Directory(root) => {
                // Reads and puts must follow a changed symbolic link, as listings do. The crate accepts no ".." in a path.
                let resolved = fs::canonicalize(root)?;
                let prefix =
                    Path::from_absolute_path(root).or_else(|_| Path::from_absolute_path(resolved))?;
                let files: Arc<dyn ObjectStore> =
                    Arc::new(PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix));
                Ok(Clients { puts: files.clone(), others: files, pages: None })
            }
            Place::Bucket { provider, bucket, folder } => {
                let puts = Bucket::open(*provider, bucket, folder, location)?;
                let others = Bucket::open(*provider, bucket, folder, location)?;
                Ok(Clients { puts: puts.objects, others: others.objects, pages: Some(others.pages) })
            }
        }
    }
}

/// Why a request has failed, in words that may still contain secrets.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Store(#[from] Error),
    #[error(transparent)]
    Name(#[from] object_store::path::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Explained(#[from] StoreError),
    #[error("another length")]
    Length,
}

pub(super) struct Backend {
    location: Location,
    clients: OnceCell<Clients>,
}

impl Backend {
    pub fn new(location: Location) -> Result<Backend, StoreError> {
        if let Place::Bucket { provider, .. } = &location.place {
            cloud::check(*provider, &location)?;
        }
        Ok(Backend { location, clients: OnceCell::new() })
    }

    pub async fn put(self: &Arc<Self>, name: &str, parts: Vec<Bytes>, _: Instant) -> Result<(), StoreError> {
        let this = self.clone();
        let name = name.to_owned();
        let put = async move {
            if !this.clients.initialized()
                && let Some(root) = this.directory()
            {
                task::blocking("create the store", move || directory::create_durably(&root)).await?;
            }
            let path = Path::parse(name)?;
            let payload: PutPayload = parts.into_iter().collect();
            this.clients().await?.puts.put_opts(&path, payload, PutOptions::default()).await?;
            Ok(())
        };
        self.run(&PUTS, put).await
    }

    pub async fn create(
        self: &Arc<Self>,
        name: &str,
        content: Bytes,
        _: Instant,
    ) -> Result<Created, StoreError> {
        let this = self.clone();
        let name = name.to_owned();
        let create = async move {
            if let Some(root) = this.directory() {
                let create = move || directory::create(&root, &name, &content);
                return Ok(task::blocking("create an object", create).await?);
            }
            let path = Path::parse(name)?;
            let put =
                this.clients().await?.puts.put_opts(&path, content.into(), PutMode::Create.into()).await;
            match put {
                Ok(_) => Ok(Created::Yes),
                Err(error) => responses::creation(&error).ok_or(Failure::Store(error)),
            }
        };
        self.run(&PUTS, create).await
    }

    pub async fn get(self: &Arc<Self>, name: &str, wanted: Wanted) -> Result<Vec<Bytes>, StoreError> {
        let this = self.clone();
        let name = name.to_owned();
        let get = async move {
            let range = match &wanted {
                Wanted::Whole { .. } => None,
                Wanted::Parts(parts) => {
                    parts.first().zip(parts.last()).map(|(first, last)| first.start..last.end)
                }
            };
            let options = GetOptions { range: range.clone().map(Into::into), ..GetOptions::default() };
            let path = Path::parse(name)?;
            let got = this.clients().await?.others.get_opts(&path, options).await?;
            let parts = match wanted {
                Wanted::Whole { bytes_max } if got.range.end <= bytes_max => Vec::from([got.range]),
                Wanted::Parts(parts) if range.as_ref() == Some(&got.range) => parts,
                _ => return Err(Failure::Length),
            };
            match got.payload {
                GetResultPayload::File(file, _) => {
                    // Allocated here, since the allocator would keep freed memory for each of the many blocking threads.
                    let buffers = parts
                        .iter()
                        .map(|part| Vec::with_capacity((part.end - part.start) as usize))
                        .collect();
                    task::blocking("read an object", move || read(&file, parts, buffers)).await
                }
                GetResultPayload::Stream(body) => receive(body, parts).await,
            }
        };
        self.run(&OTHERS, get).await
    }

    pub async fn list(
        self: &Arc<Self>,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Listed>, StoreError> {
        let this = self.clone();
        let folder = folder.to_owned();
        let after = after.to_owned();
        let list = async move {
            if let Some(root) = this.directory() {
                return Ok(task::blocking("list objects", move || {
                    directory::list(&root, &folder, &after, limit)
                })
                .await?);
            }

            let client = this.clients().await?.others.clone();
            let folder = Path::parse(folder)?;
            let objects = match after.as_str() {
                "" => client.list(Some(&folder)),
                after => client.list_with_offset(Some(&folder), &Path::parse(after)?),
            };
            let page: Vec<_> = objects.take(limit).try_collect().await?;
            let listed =
                page.into_iter().map(|object| Listed { name: object.location.into(), len: object.size });
            Ok(listed.collect::<Vec<_>>())
        };
        self.run(&OTHERS, list).await
    }

    pub async fn list_page(
        self: &Arc<Self>,
        folder: &str,
        token: Option<String>,
    ) -> Result<Page<Listed>, StoreError> {
        let Place::Bucket { folder: root, .. } = &self.location.place else {
            return Ok(Page { items: self.list(folder, "", usize::MAX).await?, next: None });
        };
        let root = with_slash(root);
        let options = PaginatedListOptions { page_token: token, ..PaginatedListOptions::default() };
        let page = self.page(format!("{root}{folder}"), options).await?;

        let mut items = vec![];
        for object in page.result.objects {
            let full_name = String::from(object.location);
            // Skip the placeholder object that cloud consoles create for the store's own folder: it has no name
            // within that folder.
            if let Some(name) = full_name.strip_prefix(root.as_str()) {
                items.push(Listed { name: name.to_owned(), len: object.size });
            }
        }
        Ok(Page { items, next: page.page_token })
    }

    pub async fn folders_page(
        self: &Arc<Self>,
        folder: &str,
        token: Option<String>,
    ) -> Result<Page<String>, StoreError> {
        match &self.location.place {
            Place::Directory(root) => {
                let root = PathBuf::from(root);
                let folder = folder.to_owned();
                let list = async move {
                    Ok(task::blocking("list folders", move || directory::folders(&root, &folder)).await?)
                };
                Ok(Page { items: self.run(&OTHERS, list).await?, next: None })
            }
            Place::Bucket { folder: root, .. } => {
                let options = PaginatedListOptions {
                    page_token: token,
                    delimiter: Some("/".into()),
                    ..PaginatedListOptions::default()
                };
                let page = self.page(with_slash(root) + folder, options).await?;
                let names = page.result.common_prefixes.iter().filter_map(Path::filename);
                Ok(Page { items: names.map(str::to_owned).collect(), next: page.page_token })
            }
        }
    }

    /// One page of a bucket's listing. `prefix` begins with the store's folder.
    async fn page(
        self: &Arc<Self>,
        prefix: String,
        options: PaginatedListOptions,
    ) -> Result<PaginatedListResult, StoreError> {
        let this = self.clone();
        let list = async move {
            let pages = this.clients().await?.pages.clone().expect("the store is a bucket");
            let prefix = if prefix.is_empty() { None } else { Some(prefix.as_str()) };
            let sent = options.page_token.clone();
            let mut page = pages.list_paginated(prefix, options).await?;
            page.page_token = responses::next_token(sent.as_deref(), page.page_token.take())?;
            Ok(page)
        };
        self.run(&OTHERS, list).await
    }

    pub async fn delete(self: &Arc<Self>, names: &[String]) -> Result<(), StoreError> {
        let this = self.clone();
        let names = names.to_vec();
        let delete = async move {
            if let Some(root) = this.directory() {
                return Ok(task::blocking("delete objects", move || directory::delete(&root, &names)).await?);
            }
            let paths: Vec<_> =
                names.into_iter().map(|name| Path::parse(name).map_err(Error::from)).collect();
            let mut outcomes = this.clients().await?.others.delete_stream(stream::iter(paths).boxed());
            while let Some(outcome) = outcomes.next().await {
                let Err(error) = outcome else { continue };
                if responses::explain(&error, &this.location).kind() != StoreErrorKind::NotFound {
                    return Err(Failure::Store(error));
                }
            }
            Ok(())
        };
        self.run(&OTHERS, delete).await
    }

    pub async fn space(&self) -> Result<Option<Space>, StoreError> {
        let Some(root) = self.directory() else { return Ok(None) };
        let measure =
            async move { Ok(task::blocking("measure the store", move || calls::space(&root)).await?) };
        let space = self.run(&OTHERS, measure).await?;
        // File systems that are backed by a bucket may report zeros.
        Ok((space.total > 0).then_some(space))
    }

    fn directory(&self) -> Option<PathBuf> {
        match &self.location.place {
            Place::Directory(root) => Some(PathBuf::from(root)),
            Place::Bucket { .. } => None,
        }
    }

    async fn clients(self: &Arc<Self>) -> Result<&Clients, Failure> {
        let open = || {
            let this = self.clone();
            task::blocking("open the store", move || Clients::open(&this.location))
        };
        self.clients.get_or_try_init(open).await
    }

    /// Runs a request on a pool. Dropping the future cancels a request to a bucket, but a request to a directory runs to its
    /// end.
    async fn run<T: Send + 'static>(
        &self,
        pool: &'static Pool,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = match self.location.place {
            Place::Directory(_) => pool.in_directory.acquire().await.ok(),
            Place::Bucket { .. } => None,
        };
        let (mut reply, response) = oneshot::channel();
        pool.runtime().map_err(|error| explain_io(&error))?.spawn(async move {
            let outcome = crate::select! {
                outcome = request => outcome,
                () = reply.closed(), if permit.is_none() => return,
            };
            let _ = reply.send(outcome);
        });
        let outcome = response.await.unwrap_or_else(|_| Err(Failure::Io(ErrorKind::Interrupted.into())));
        outcome.map_err(|failure| self.explain(failure))
    }

    fn explain(&self, failure: Failure) -> StoreError {
        match (failure, &self.location.place) {
            (Failure::Explained(error), _) => error,
            (Failure::Length, _) => StoreError::length(),
            (Failure::Name(_), _) => StoreError::settings("the name is invalid"),
            (Failure::Io(error), _) => explain_io(&error),
            (Failure::Store(error), Place::Bucket { .. }) => responses::explain(&error, &self.location),
            (Failure::Store(error), Place::Directory(_)) => {
                let mut causes =
                    std::iter::successors(std::error::Error::source(&error), |&cause| cause.source());
                match causes.find_map(|cause| cause.downcast_ref::<io::Error>()) {
                    Some(cause) => explain_io(cause),
                    // The type of this error is private.
                    None if format!("{error:?}").contains("InvalidRange") => StoreError::length(),
                    None => StoreError::new(StoreErrorKind::Unavailable, error.to_string()),
                }
            }
        }
    }
}

fn explain_io(error: &io::Error) -> StoreError {
    match error.kind() {
        ErrorKind::NotFound => StoreError::not_found(),
        ErrorKind::PermissionDenied => StoreError::new(StoreErrorKind::Denied, error.to_string()),
        ErrorKind::StorageFull
        | ErrorKind::QuotaExceeded
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::NotADirectory => StoreError::lasting(error.to_string()),
        _ => StoreError::new(StoreErrorKind::Unavailable, error.to_string()),
    }
}

fn read(mut file: &fs::File, parts: Vec<Range<u64>>, buffers: Vec<Vec<u8>>) -> Result<Vec<Bytes>, Failure> {
    let mut all = vec![];
    for (Range { start, end }, mut part) in parts.into_iter().zip(buffers) {
        file.seek(SeekFrom::Start(start))?;
        if Read::take(file, end - start).read_to_end(&mut part)? as u64 != end - start {
            return Err(Failure::Length);
        }
        all.push(part.into());
    }
    Ok(all)
}

async fn receive(
    mut body: BoxStream<'static, Result<Bytes, Error>>,
    parts: Vec<Range<u64>>,
) -> Result<Vec<Bytes>, Failure> {
    let mut all = vec![];
    let mut received = Bytes::new();
    for Range { start, end } in parts {
        let len = (end - start) as usize;
        let mut part = Vec::with_capacity(len);
        while part.len() < len {
            if received.is_empty() {
                // The client can use its buffer again once no slice of it is left.
                drop(received);
                received = body.try_next().await?.ok_or(io::Error::from(ErrorKind::UnexpectedEof))?;
            }
            part.extend_from_slice(&received.split_to(received.len().min(len - part.len())));
        }
        all.push(part.into());
    }
    // Only a connection whose response was read to its end is used again.
    body.try_next().await?;
    Ok(all)
}
