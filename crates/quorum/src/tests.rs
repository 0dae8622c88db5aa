//! A quorum on a real directory: proposals, restarts, snapshots, rejections.

use super::*;
use norn_env::clock::{self, Duration};
use norn_env::disk::Open;
use norn_env::sync::Mutex;
use norn_env::task;
use norn_env::testing::{run, run_on_hanging_disk};
use std::sync::Arc;
use uuid::Uuid;

/// A state machine that stores every command, and returns its index.
#[derive(Clone, Default)]
pub(super) struct Log {
    commands: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Log {
    pub(super) fn commands(&self) -> Vec<Vec<u8>> {
        self.commands.lock().clone()
    }
}

impl StateMachine for Log {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, Fatal> {
        if command == b"unknown" {
            return Err(Fatal("command 99 is not known".to_owned()));
        }
        self.commands.lock().push(command.to_vec());
        Ok(Bytes::copy_from_slice(&index.to_be_bytes()))
    }

    fn snapshot(&self, _: usize) -> Box<dyn Iterator<Item = Bytes> + Send> {
        Box::new(self.commands().into_iter().map(Bytes::from))
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal> {
        self.commands.lock().push(chunk.to_vec());
        Ok(())
    }

    fn restore_end(&mut self) -> Result<(), Fatal> {
        Ok(())
    }
}

pub(super) fn config() -> QuorumConfig {
    QuorumConfig::new(0, Uuid::nil())
}

pub(super) fn soon() -> clock::Instant {
    clock::now() + Duration::from_secs(10)
}

async fn led(quorum: &Quorum) {
    let mut status = quorum.status();
    clock::timeout_at(soon(), status.wait_for(|status| status.leader.is_some())).await.unwrap().unwrap();
}

async fn open(root: &std::path::Path, config: QuorumConfig) -> (Log, Quorum, Handle<QuorumExit>) {
    let log = Log::default();
    let disk = Disk::open(root).unwrap();
    let (quorum, task) = start(config, disk, log.clone()).await.unwrap();
    (log, quorum, task)
}

#[test]
fn a_single_node_leads_before_an_election_timeout() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let config = QuorumConfig { election_timeout: Duration::from_secs(3600), ..config() };
        let (_, quorum, _task) = open(dir.path(), config).await;
        led(&quorum).await;
        assert_eq!(quorum.status().borrow().leader, Some(0));
    });
}

#[test]
fn proposals_return_their_result_and_survive_a_crash() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (log, quorum, task) = open(dir.path(), config()).await;
        led(&quorum).await;
        let proposals = (0..100u8).map(|n| {
            let quorum = quorum.clone();
            async move { quorum.propose(vec![n].into(), soon()).await.unwrap() }
        });
        let mut running: Vec<_> = proposals.map(|proposal| task::spawn("proposal", proposal)).collect();
        let mut indexes = std::collections::BTreeSet::new();
        for proposal in &mut running {
            indexes.insert(u64::from_be_bytes(proposal.await.unwrap().as_ref().try_into().unwrap()));
        }
        assert_eq!(indexes.len(), 100, "each proposal has its own index");

        let before = log.commands();
        // As a kill does, this closes nothing.
        task.abort();
        assert!(task.await.is_err());
        drop(quorum);
        let (log, quorum, _task) = open(dir.path(), config()).await;
        led(&quorum).await;
        assert_eq!(log.commands(), before);
        assert_eq!(before.len(), 100);
    });
}

#[test]
fn snapshots_bound_the_wal_and_are_restored() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let small = QuorumConfig {
            snapshot_entries: 20,
            tail_entries: 5,
            wal: norn_log::wal::WalConfig { segment_bytes: 512 },
            ..config()
        };
        let (log, quorum, task) = open(dir.path(), small.clone()).await;
        led(&quorum).await;
        for n in 0..200u8 {
            quorum.propose(vec![n].into(), soon()).await.unwrap();
        }
        quorum.close().await;
        drop(quorum);
        assert!(matches!(task.await, Ok(Ok(()))));

        let entries = Disk::open(dir.path()).unwrap().list(&small.dir).await.unwrap();
        let names: Vec<String> = entries.into_iter().map(|entry| entry.name).collect();
        let snapshots = names.iter().filter(|name| name.starts_with("snapshot-")).count();
        assert_eq!(snapshots, 1, "{names:?}");
        assert!(names.len() < 20, "old segments are gone: {names:?}");
        let before = log.commands();
        let (log, quorum, _task) = open(dir.path(), small).await;
        led(&quorum).await;
        assert_eq!((log.commands(), before.len()), (before, 200));
    });
}

#[test]
fn proposals_continue_while_a_snapshot_waits_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let small = QuorumConfig { snapshot_entries: 20, ..config() };
        let (log, quorum, task) = open(&path, small.clone()).await;
        led(&quorum).await;
        disk.hang(&path.join(&small.dir).join("snapshot.tmp"));
        for n in 0..100u8 {
            quorum.propose(vec![n].into(), soon()).await.unwrap();
        }
        assert_eq!(log.commands().len(), 100);
        disk.go_on();
        quorum.close().await;
        drop(quorum);
        assert!(matches!(task.await, Ok(Ok(()))));
    });
}

#[test]
fn metadata_go_on_while_the_disk_has_no_space_for_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let small = QuorumConfig { snapshot_entries: 40, ..config() };
        norn_log::reserve::keep(&Disk::open(&path).unwrap(), 8 << 10).await.unwrap();
        let (_, quorum, _task) = open(&path, small.clone()).await;
        led(&quorum).await;
        for _ in 0..30 {
            quorum.propose(vec![1; 1_000].into(), soon()).await.unwrap();
        }
        disk.fill(&path);
        for n in 0..30u8 {
            quorum.propose(vec![n].into(), soon()).await.unwrap();
        }

        let files = || async {
            let entries = Disk::open(&path).unwrap().list(&small.dir).await.unwrap();
            entries.into_iter().map(|entry| entry.name).filter(|name| name.starts_with("snapshot")).collect()
        };
        let before: Vec<String> = files().await;
        disk.free_space();
        clock::sleep(Duration::from_secs(10)).await;
        quorum.propose("more".into(), soon()).await.unwrap();
        clock::sleep(Duration::from_secs(1)).await;
        let after: Vec<String> = files().await;
        assert!(before.len() == 1 && after.len() == 1 && before < after, "{before:?} {after:?}");
    });
}

#[test]
fn an_unknown_command_halts_the_quorum_also_after_a_restart() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (_, quorum, task) = open(dir.path(), config()).await;
        led(&quorum).await;
        assert_eq!(quorum.propose("unknown".into(), soon()).await, Err(ProposeError::Stopped));
        let exit = task.await.unwrap().unwrap_err();
        assert_eq!(
            exit.to_string(),
            "the metadata command at index 3 halts this node: command 99 is not known"
        );
        let (_, _quorum, task) = open(dir.path(), config()).await;
        assert!(matches!(task.await.unwrap(), Err(QuorumError::Halted { index: 3, .. })));
    });
}

#[test]
fn proposals_that_are_too_large_late_or_after_the_end_are_rejected() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let small = QuorumConfig { proposal_bytes_max: 10, ..config() };
        let (_, quorum, task) = open(dir.path(), small).await;
        led(&quorum).await;
        let large = quorum.propose(vec![0; 11].into(), soon()).await;
        assert_eq!(large, Err(ProposeError::TooLarge { bytes: 11, max: 10 }));
        let late = quorum.propose("late".into(), clock::now() - Duration::from_millis(1)).await;
        assert_eq!(late, Err(ProposeError::DeadlineExceeded));
        quorum.close().await;
        assert_eq!(quorum.propose("closed".into(), soon()).await, Err(ProposeError::Stopped));
        assert!(matches!(task.await, Ok(Ok(()))));
    });
}

#[test]
fn a_log_of_another_node_or_another_directory_is_rejected() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (_, quorum, task) = open(dir.path(), config()).await;
        quorum.close().await;
        drop(task);
        for other in [QuorumConfig::new(3, Uuid::nil()), QuorumConfig::new(0, Uuid::max())] {
            let disk = Disk::open(dir.path()).unwrap();
            let rejected = start(other, disk, Log::default()).await.err().unwrap();
            assert!(matches!(rejected, QuorumError::NotAMember { found, .. } if found == [0]));
        }
    });
}

#[test]
fn a_log_that_is_gone_is_missed_and_none_is_begun_in_its_place() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let disk = || Disk::open(dir.path()).unwrap();
        let had_log = QuorumConfig { had_log: true, ..config() };
        for _ in 0..2 {
            let rejected = start(had_log.clone(), disk(), Log::default()).await.err().unwrap().to_string();
            assert!(rejected.contains("__cluster_metadata is missing. If this node"), "{rejected}");
            assert!(!disk().exists(&had_log.dir).await.unwrap());
        }
        let (_, quorum, task) = open(dir.path(), config()).await;
        quorum.close().await;
        drop(task);
        let (_quorum, _task) = start(had_log, disk(), Log::default()).await.unwrap();
    });
}

#[test]
fn a_corrupt_wal_is_rejected_and_not_changed() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (_, quorum, task) = open(dir.path(), config()).await;
        led(&quorum).await;
        for n in 0..10u8 {
            quorum.propose(vec![n; 20].into(), soon()).await.unwrap();
        }
        quorum.close().await;
        drop(task);

        let disk = Disk::open(dir.path()).unwrap();
        let path = format!("__cluster_metadata/{:020}.wal", 1);
        let file = disk.open_file(&path, Open::Write).await.unwrap();
        let length = file.len().await.unwrap();
        let byte = file.read_at(150, 1).await.unwrap()[0];
        file.write_at(150, vec![vec![byte ^ 1].into()]).await.unwrap();

        let rejected = start(config(), disk, Log::default()).await.err().unwrap().to_string();
        assert!(rejected.contains("00000000000000000001.wal is corrupt at byte"), "{rejected}");
        assert_eq!(file.len().await.unwrap(), length, "nothing is truncated");
    });
}

#[test]
fn a_log_is_read_while_its_node_runs() {
    run(|| async {
        let dir = tempfile::tempdir().unwrap();
        let config = QuorumConfig { snapshot_entries: 4, tail_entries: 2, ..config() };
        let disk = Disk::open(dir.path()).unwrap();
        let mut ignored = |_: &[u8]| Ok(());
        assert_eq!(StoredLog::read(&disk, &config.dir, &mut ignored).await.unwrap(), None);
        let (_, quorum, _task) = open(dir.path(), config.clone()).await;
        let commands: Vec<Vec<u8>> = (0..10).map(|n| vec![n]).collect();
        for command in &commands {
            quorum.propose(Bytes::from(command.clone()), soon()).await.unwrap();
        }

        let mut found: Vec<Vec<u8>> = vec![];
        let mut keep = |chunk: &[u8]| {
            found.push(chunk.to_vec());
            Ok(())
        };
        let log = StoredLog::read(&disk, &config.dir, &mut keep).await.unwrap().unwrap();
        let later = log.entries.iter().filter(|entry| entry.index > log.snapshot);
        found.extend(later.filter_map(|entry| entry.command.as_ref()).map(|command| command.to_vec()));
        assert_eq!(found, commands);
    });
}
