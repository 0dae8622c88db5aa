//! A start with a log that has lost what was synced.

use super::tests::{Log, config, soon};
use super::*;
use norn_env::disk::Open;
use norn_env::testing::run;
use uuid::Uuid;

const WAL: &str = "__cluster_metadata/00000000000000000001.wal";

/// Commits a command, and returns the content of the WAL after that.
async fn commit(disk: &Disk, config: QuorumConfig) -> Bytes {
    let (quorum, task) = start(config, disk.clone(), Log::default()).await.unwrap();
    quorum.propose("command".into(), soon()).await.unwrap();
    quorum.close().await;
    task.await.unwrap().unwrap();
    disk.read_file(WAL).await.unwrap().unwrap()
}

async fn open_with(disk: &Disk, config: QuorumConfig, wal: Bytes) -> Result<(), QuorumError> {
    let file = disk.open_file(WAL, Open::Write).await.unwrap();
    file.truncate(0).await.unwrap();
    file.write_at(0, vec![wal]).await.unwrap();
    MetadataLog::open(config, disk.clone(), Log::default()).await.map(drop)
}

#[test]
fn a_wal_without_any_of_its_synced_bytes_is_lost_and_left_as_it_is() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let whole = commit(&disk, config()).await;
        let voter = QuorumConfig { had_log: true, ..config() };
        for len in 0..whole.len() {
            let mut flipped = whole.to_vec();
            flipped[len] ^= 1 << (len % 8);
            for wal in [whole.slice(..len), flipped.into()] {
                let opened = open_with(&disk, voter.clone(), wal.clone()).await;
                assert!(opened.is_err_and(|error| error.is_loss()), "at byte {len}");
                assert_eq!(disk.read_file(WAL).await.unwrap(), Some(wal));
            }
        }
        let torn = [&whole[..], b"never synced"].concat();
        open_with(&disk, voter, torn.into()).await.unwrap();
    });
}

#[test]
fn even_the_only_voter_rejects_an_older_copy_at_each_start() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let older = commit(&disk, config()).await;
        let newer = commit(&disk, config()).await;
        let voter = QuorumConfig { had_log: true, ..config() };
        for _ in 0..2 {
            let rejected = open_with(&disk, voter.clone(), older.clone()).await.unwrap_err();
            assert!(rejected.without_remedy().ends_with("or an old copy"), "{rejected}");
        }
        open_with(&disk, voter, newer).await.unwrap();
    });
}

#[test]
fn the_note_of_a_former_log_says_nothing_about_its_successor() {
    run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let older = commit(&disk, config()).await;
        commit(&disk, config()).await;
        let renewed = QuorumConfig { had_log: true, directory_id: Uuid::max(), ..config() };
        open_with(&disk, renewed, older).await.unwrap();
    });
}

#[test]
fn the_log_of_a_newer_build_is_no_loss() {
    let what = crate::record::Record::decode(&Bytes::from_static(&[1, 99])).unwrap_err();
    assert!(!QuorumError::Replay { dir: String::new(), index: 2, what }.is_loss());
    assert!(!QuorumError::SnapshotNewer { file: String::new(), version: 9 }.is_loss());
}
