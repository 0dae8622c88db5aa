//! The production back end, on `object_store`.
//!
//! Requests run on threads of their own, since encrypting or hashing one object takes far longer than a client may wait.

use std::{
    fs,
    future::Future,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::{
    stream::{self, BoxStream},
    StreamExt, TryStreamExt,
};
use object_store::{
    local::LocalFileSystem, path::Path, Error, GetOptions, GetResultPayload, ObjectStore, PutOptions,
    PutPayload,
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{oneshot, OnceCell, Semaphore},
};

use super::{
    cloud, directory,
    location::{Location, Place},
    Listed, StoreError, StoreErrorKind, Wanted,
};
use crate::{
    clock::Instant,
    disk::{calls, Space},
    task,
};

/// Threads that start with their first request.
struct Pool {
    name: &'static str,
    /// How much the threads' nice value is raised, so that other threads have priority.
    nice: i32,
    runtime: OnceLock<Runtime>,
    /// A request to a file system that hangs keeps its thread and its memory, and callers try again. This bounds such requests.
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
            // SAFETY: the calls take no pointers. On Linux, the first reads the main thread's value, and the second sets this one's.
            builder.on_thread_start(move || unsafe {
                let of_process = libc::getpriority(libc::PRIO_PROCESS, std::process::id());
                libc::setpriority(libc::PRIO_PROCESS, 0, of_process + self.nice);
            });
            if let Err(second) = self.runtime.set(builder.build()?) {
                second.shutdown_background();
            }
        }
        Ok(self.runtime.get().expect("it has just been set"))
    }
}

#[derive(Clone)]
enum Target {
    Directory(PathBuf),
    Bucket { builder: cloud::Builder, folder: String },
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
    #[error("another length")]
    Length,
}

pub(super) struct Backend {
    location: Location,
    target: Target,
    client: OnceCell<Arc<dyn ObjectStore>>,
}

impl Backend {
    pub fn new(location: Location) -> Result<Backend, StoreError> {
        let target = match &location.place {
            Place::Directory(path) => Target::Directory(path.into()),
            Place::Bucket { provider, bucket, folder } => Target::Bucket {
                builder: cloud::Builder::new(*provider, bucket, &location)?,
                folder: folder.clone(),
            },
        };
        Ok(Backend { location, target, client: OnceCell::new() })
    }

    pub async fn put(self: &Arc<Self>, name: &str, parts: Vec<Bytes>, _: Instant) -> Result<(), StoreError> {
        let this = self.clone();
        let name = name.to_owned();
        let put = async move {
            if !this.client.initialized() {
                if let Some(root) = this.directory() {
                    task::blocking("create the store", move || create_durably(&root)).await?;
                }
            }
            let path = Path::parse(name)?;
            let payload: PutPayload = parts.into_iter().collect();
            this.client().await?.put_opts(&path, payload, PutOptions::default()).await?;
            Ok(())
        };
        self.run(&PUTS, put).await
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
            let got = this.client().await?.get_opts(&path, options).await?;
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

            let client = this.client().await?;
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

    pub async fn folders(self: &Arc<Self>, folder: &str) -> Result<Vec<String>, StoreError> {
        let this = self.clone();
        let folder = folder.to_owned();
        let list = async move {
            if let Some(root) = this.directory() {
                return Ok(task::blocking("list folders", move || directory::folders(&root, &folder)).await?);
            }
            let folder = Path::parse(folder)?;
            let found = this.client().await?.list_with_delimiter(Some(&folder)).await?.common_prefixes;
            Ok(found.iter().filter_map(Path::filename).map(str::to_owned).collect::<Vec<_>>())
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
            let mut outcomes = this.client().await?.delete_stream(stream::iter(paths).boxed());
            while let Some(outcome) = outcomes.next().await {
                let is_failure = |error: &Error| {
                    !matches!(error, Error::NotFound { .. })
                        || cloud::explain(error, &this.location).kind() == StoreErrorKind::Settings
                };
                let Err(error) = outcome else { continue };
                if is_failure(&error) {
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
        match &self.target {
            Target::Directory(root) => Some(root.clone()),
            Target::Bucket { .. } => None,
        }
    }

    async fn client(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        let build = || {
            let target = self.target.clone();
            task::blocking("open the store", move || match target {
                Target::Bucket { builder, folder } => builder.build(&folder),
                Target::Directory(root) => {
                    Ok(Arc::new(LocalFileSystem::new_with_prefix(root)?.with_fsync(true))
                        as Arc<dyn ObjectStore>)
                }
            })
        };
        self.client.get_or_try_init(build).await.cloned()
    }

    /// Runs a request on a pool. Dropping the future cancels a request to a bucket, but a request to a directory runs to its
    /// end.
    async fn run<T: Send + 'static>(
        &self,
        pool: &'static Pool,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let permit = match self.target {
            Target::Directory(_) => pool.in_directory.acquire().await.ok(),
            Target::Bucket { .. } => None,
        };
        let (mut reply, answer) = oneshot::channel();
        pool.runtime().map_err(|error| explain_io(&error))?.spawn(async move {
            let outcome = crate::select! {
                outcome = request => outcome,
                () = reply.closed(), if permit.is_none() => return,
            };
            let _ = reply.send(outcome);
        });
        let outcome = answer.await.unwrap_or_else(|_| Err(Failure::Io(ErrorKind::Interrupted.into())));
        outcome.map_err(|failure| self.explain(failure))
    }

    fn explain(&self, failure: Failure) -> StoreError {
        match (failure, &self.target) {
            (Failure::Length, _) => StoreError::length(),
            (Failure::Name(_), _) => StoreError::settings("the name is invalid"),
            (Failure::Io(error), _) => explain_io(&error),
            (Failure::Store(error), Target::Bucket { .. }) => cloud::explain(&error, &self.location),
            (Failure::Store(error), Target::Directory(_)) => {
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
        _ => StoreError::new(StoreErrorKind::Unavailable, error.to_string()),
    }
}

/// Creates the missing directories of a path, so that they survive a power loss.
fn create_durably(path: &std::path::Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|directory| !directory.exists()).count();
    fs::create_dir_all(&path)?;
    for parent in path.ancestors().skip(1).take(missing) {
        let parent = fs::File::open(parent)?;
        parent.sync_all()?;
    }
    Ok(())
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
