//! Sequences of operations that production runs as one job of a disk thread. Such a job runs to its end even if its caller is
//! cancelled. Only an error or the death of the process can stop it between two operations.

use std::future::poll_fn;
use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::handle::Disk;
use super::submit::Process;
use crate::disk::Open;

impl Disk {
    pub(crate) async fn remove_dir(&self, path: &str) -> io::Result<()> {
        let disk = self.clone();
        let path = path.to_owned();
        run(&self.process, async move { disk.remove_tree(&path).await }).await
    }

    pub(crate) async fn replace_file(&self, path: &str, temporary: &str, bufs: Vec<Bytes>) -> io::Result<()> {
        let disk = self.clone();
        let path = path.to_owned();
        let temporary = temporary.to_owned();
        run(&self.process, async move { disk.replace_in_steps(&path, &temporary, bufs).await }).await
    }

    /// Performs the steps one by one, so that a crash can happen between any two.
    async fn replace_in_steps(&self, path: &str, temporary: &str, bufs: Vec<Bytes>) -> io::Result<()> {
        let file = self.open_file(temporary, Open::Create).await?;
        file.truncate(0).await?;
        file.write_at(0, bufs).await?;
        file.sync_data().await?;
        drop(file);
        self.rename(temporary, path).await?;
        self.sync_dir(path.rsplit_once('/').map_or("", |(dir, _)| dir)).await
    }
}

/// Runs `steps` in the caller's task, and moves them to a task of their own if the caller is cancelled.
async fn run(
    process: &Process,
    steps: impl Future<Output = io::Result<()>> + Send + 'static,
) -> io::Result<()> {
    let mut job = Job { process: process.clone(), steps: None };
    let result = job.steps.insert(Box::pin(steps)).await;
    drop(job.steps.take());
    result
}

struct Job {
    process: Process,
    /// `None` once the job has ended.
    steps: Option<BoxFuture<'static, io::Result<()>>>,
}

impl Drop for Job {
    fn drop(&mut self) {
        let Some(mut steps) = self.steps.take() else { return };
        if !self.process.is_running_here() {
            return;
        }
        self.process.note_abandoned();

        let process = self.process.clone();
        let finish = async move {
            crate::sometimes!("rare: disk job continues without its caller");
            let rest = poll_fn(move |cx| {
                // The caller cannot order its later changes after those of the job, so the checks must not expect that.
                process.note_abandoned();
                steps.as_mut().poll(cx)
            });
            let _caller_left = rest.await;
        };
        madsim::task::spawn(crate::task::supervised("disk: a job without a caller", finish));
    }
}
