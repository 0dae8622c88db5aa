//! Runs the short writes that tasks begin at about the same time as one job of a disk's threads.
//!
//! A copy into the page cache takes less time than waking a thread for it, and then its task. A *round* pays for both once. Its tasks
//! also go on together, so that their logs share a group commit, and their messages a write to the socket.
//!
//! Each caller learns the outcome of its own write, after that write. The simulator ends writes in any order, so it needs no rounds.
//!
//! Batching has two hazards. One write can hang, and would then block the writes of other partitions behind
//! it. So after `TIMEOUT` the round reports the finished writes, and gives each write that has not started a
//! job of its own. A caller can also be cancelled, so the round runs on a task that no caller owns.
//!
//! Invariant: each write runs exactly once. The disk's thread and the round's task both take writes from one
//! queue under its lock, so they cannot both start the same write after a timeout.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};

use futures::future::join_all;
use tokio::sync::oneshot;

use super::pool::{Pool, QueueKind, await_result, is_run_together};
use crate::clock::{self, Duration};
use crate::sync::Mutex;

/// How long a hanging write may delay the other writes of its batch. After that, each remaining write runs as a separate job.
const TIMEOUT: Duration = Duration::from_millis(50);

type Write = Box<dyn FnOnce() -> io::Result<()> + Send>;
type Reply = oneshot::Sender<io::Result<()>>;

/// The disk's current batch (*round*), which still accepts writes. The batch's task owns it, so it is dropped with that task's
/// runtime.
#[derive(Default)]
pub(super) struct Rounds(Mutex<Weak<Mutex<Round>>>);

/// A batch of writes that run as one job. A task waits for each write, which bounds their number.
#[derive(Default)]
struct Round {
    stage: Stage,
    waiting: VecDeque<(Write, Reply)>,
    done: Vec<(io::Result<()>, Reply)>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Stage {
    #[default]
    Gathering,
    Writing,
    /// The batch's task reports no further results.
    Ended,
}

impl Rounds {
    /// Like [`Pool::run`], but batches the write with the writes of other tasks that are ready now.
    pub(super) async fn write(&self, pool: &Arc<Pool>, write: Write) -> io::Result<()> {
        if is_run_together() {
            return write();
        }
        let (reply, result) = oneshot::channel();
        if let Some(round) = self.join((write, reply)) {
            // The batch runs in its own task, because any caller may be cancelled and its write must still run.
            tokio::spawn(run(round, pool.clone()));
        }
        await_result(result).await
    }

    /// Adds a write to the open batch. Returns the batch if this call created it.
    fn join(&self, write: (Write, Reply)) -> Option<Arc<Mutex<Round>>> {
        let mut latest = self.0.lock();
        if let Some(round) = latest.upgrade() {
            let mut round = round.lock();
            if round.stage == Stage::Gathering {
                round.waiting.push_back(write);
                return None;
            }
        }
        let round = Arc::new(Mutex::new(Round { waiting: [write].into(), ..Round::default() }));
        *latest = Arc::downgrade(&round);
        Some(round)
    }
}

async fn run(round: Arc<Mutex<Round>>, pool: Arc<Pool>) {
    crate::task::gather().await;
    let is_alone = {
        let mut round = round.lock();
        round.stage = Stage::Writing;
        round.waiting.len() == 1
    };
    if !is_alone {
        let shared = round.clone();
        let written = pool.run(QueueKind::Write, move || {
            write_in_turn(&shared);
            Ok(())
        });
        let _the_rest_follows = clock::timeout_at(clock::now() + TIMEOUT, written).await;
    }

    let ended = Round { stage: Stage::Ended, ..Round::default() };
    let Round { waiting, done, .. } = std::mem::replace(&mut *round.lock(), ended);
    for (result, reply) in done {
        let _caller_left = reply.send(result);
    }
    let pool = &pool;
    let alone = |(write, reply): (Write, Reply)| async move {
        let _caller_left = reply.send(pool.run(QueueKind::Write, write).await);
    };
    join_all(waiting.into_iter().map(alone).collect::<Vec<_>>()).await;
}

fn write_in_turn(round: &Mutex<Round>) {
    let mut next = round.lock().waiting.pop_front();
    while let Some((write, reply)) = next {
        let result = write();
        let mut round = round.lock();
        if round.stage == Stage::Ended {
            let _caller_left = reply.send(result);
            return;
        }
        round.done.push((result, reply));
        next = round.waiting.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;

    use futures::{join, poll};

    use super::*;

    #[tokio::test]
    async fn each_write_of_a_round_runs_once_and_gets_its_own_outcome() {
        let rounds = Rounds::default();
        let pool = Arc::new(Pool::new());
        let ran = Arc::new(Mutex::new(vec![]));
        let write = |number: i32| {
            let ran = ran.clone();
            let write = move || {
                ran.lock().push(number);
                if number % 3 == 1 {
                    return Err(io::Error::from_raw_os_error(number));
                }
                Ok(())
            };
            rounds.write(&pool, Box::new(write))
        };
        let outcomes = join_all((0..6).map(write)).await;
        let errors: Vec<_> = outcomes.into_iter().map(|outcome| outcome.err()?.raw_os_error()).collect();
        assert_eq!(errors, [None, Some(1), None, None, Some(4), None]);
        ran.lock().sort();
        assert_eq!(*ran.lock(), [0, 1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn a_write_that_hangs_is_not_answered_and_holds_no_other() {
        let rounds = Rounds::default();
        let pool = Arc::new(Pool::new());
        let (release, released) = mpsc::sync_channel(1);
        let quick = || rounds.write(&pool, Box::new(|| Ok(())));
        let hanging = rounds.write(&pool, Box::new(move || released.recv().map_err(io::Error::other)));
        let mut before = pin!(quick());
        let mut hanging = pin!(hanging);
        assert!(poll!(&mut before).is_pending() && poll!(&mut hanging).is_pending());

        let others =
            clock::timeout_at(clock::now() + Duration::from_secs(30), async { join!(before, quick()) });
        assert!(matches!(others.await, Ok((Ok(()), Ok(())))));
        assert!(poll!(&mut hanging).is_pending());
        release.send(()).unwrap();
        hanging.await.unwrap();
    }

    #[tokio::test]
    async fn a_round_goes_on_without_the_caller_that_began_it() {
        let rounds = Rounds::default();
        let pool = Arc::new(Pool::new());
        let (tell, told) = oneshot::channel();
        let first = Box::new(move || tell.send(()).map_err(|()| io::ErrorKind::Other.into()));
        assert!(poll!(Box::pin(rounds.write(&pool, first))).is_pending());
        rounds.write(&pool, Box::new(|| Ok(()))).await.unwrap();
        told.await.unwrap();
    }
}
