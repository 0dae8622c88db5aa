//! The faults of the simulated disk.

mod power_loss;
mod throughput;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;

use super::{DiskCtl, DiskOp, Failure, Latency};
use crate::clock::{now, sleep};
use crate::disk::{DirLock, Disk, File, Open, Space};
use crate::sim::{Options, install, node, trace};

const ROOT: &str = "/data";

fn simulate<F: Future>(seed: u64, f: impl FnOnce() -> F) -> F::Output {
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    install(&runtime, seed, Options::default());
    runtime.block_on(async { f().await })
}

/// A node with a disk.
#[derive(Clone, Copy)]
struct Host {
    id: NodeId,
    key: u64,
}

impl Host {
    fn new() -> Host {
        let id = Handle::current().create_node().build().id();
        Host { id, key: node::key(id) }
    }

    /// Runs a process on the node until `f` ends. The process stays alive.
    async fn run<F>(self, f: impl FnOnce(Disk) -> F + Send + 'static) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let process = Handle::current().get_node(self.id).unwrap();
        process.spawn(async { f(Disk::open(Path::new(ROOT)).unwrap()).await }).await.unwrap()
    }

    fn start<F>(self, f: impl FnOnce(Disk) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let process = Handle::current().get_node(self.id).unwrap();
        process.spawn(async { f(Disk::open(Path::new(ROOT)).unwrap()).await });
    }

    fn kill(self) {
        Handle::current().kill(self.id);
        Handle::current().restart(self.id);
    }

    fn lose_power(self) {
        DiskCtl::current().power_fail_on_next_reset(self.key);
        self.kill();
    }

    /// The content of a file; `None` if it is missing.
    async fn content(self, path: &'static str) -> Option<Bytes> {
        self.run(move |disk| async move {
            match disk.open_file(path, Open::Read).await {
                Ok(file) => Some(file.read_at(0, 1 << 20).await.unwrap()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => panic!("{error}"),
            }
        })
        .await
    }
}

async fn put(disk: &Disk, path: &str, bytes: impl Into<Bytes>) -> File {
    let file = disk.open_file(path, Open::Create).await.unwrap();
    file.write_at(0, vec![bytes.into()]).await.unwrap();
    file
}

/// Creates a file whose name and content are durable.
async fn put_durably(disk: &Disk, path: &str, bytes: impl Into<Bytes>) -> File {
    let file = put(disk, path, bytes).await;
    file.sync_data().await.unwrap();
    disk.sync_dir("").await.unwrap();
    file
}

fn pattern(len: usize, salt: usize) -> Bytes {
    (0..len).map(|i| (1 + (i * 7 + salt * 31) % 251) as u8).collect()
}

#[test]
fn a_kill_keeps_the_page_cache_and_ends_the_handles() {
    simulate(8, || async {
        let host = Host::new();
        let file = host.run(|disk| async move { put(&disk, "f", "unsynced").await }).await;
        host.kill();
        assert_eq!(host.content("f").await.unwrap(), "unsynced");
        let error = file.write_at(0, vec![Bytes::from_static(b"ghost")]).await.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ESTALE));
        let files = DiskCtl::current().files(host.key);
        assert_eq!((files[0].path.as_str(), files[0].len, files[0].durable_len), ("/data/f", 8, 0));
    });
}

#[test]
fn a_write_of_a_dying_process_leaves_any_part() {
    simulate(9, || async {
        let host = Host::new();
        let slow = Duration::from_millis(5)..Duration::from_millis(6);
        DiskCtl::current().set_latency(host.key, Latency { write: slow, ..Latency::default() });
        let mut lengths = BTreeSet::new();
        for _ in 0..60 {
            host.run(|disk| async move {
                disk.open_file("f", Open::Create).await.unwrap().truncate(0).await.unwrap();
            })
            .await;
            host.start(|disk| async move {
                put(&disk, "f", pattern(1000, 0)).await;
            });
            sleep(Duration::from_millis(4)).await;
            host.kill();
            let left = host.content("f").await.unwrap();
            assert_eq!(left, pattern(1000, 0).slice(..left.len()));
            lengths.insert(left.len());
        }
        assert!(lengths.contains(&0) && lengths.contains(&1000) && lengths.len() > 5, "{lengths:?}");
    });
}

#[test]
fn a_dropped_write_completes_unless_the_process_dies() {
    async fn begin(disk: Disk) {
        let file = disk.open_file("f", Open::Create).await.unwrap();
        let mut write = Box::pin(file.write_at(0, vec![Bytes::from_static(b"landed")]));
        assert!(futures::poll!(&mut write).is_pending());
    }
    simulate(20, || async {
        for _ in 0..20 {
            let host = Host::new();
            host.run(begin).await;
            begin(Disk::open(Path::new(ROOT)).unwrap()).await;
            sleep(Duration::from_millis(5)).await;
            assert_eq!(host.content("f").await.unwrap(), "landed");
            assert_eq!(DiskCtl::current().read_raw(0, "/data/f", 0, 9).len(), 0);
            assert_eq!(DiskCtl::current().files(0)[0].len, 6);
        }

        let host = Host::new();
        host.run(begin).await;
        Handle::current().pause(host.id);
        sleep(Duration::from_millis(5)).await;
        host.lose_power();
        sleep(Duration::from_millis(5)).await;
        assert_eq!(DiskCtl::current().stats(host.key).power_losses, 1);
    });
}

#[test]
fn a_dropped_replacement_and_a_dropped_removal_complete() {
    async fn begin(disk: Disk) {
        disk.create_dir_all("d").await.unwrap();
        put(&disk, "d/f", "old").await;
        let mut replacement = Box::pin(disk.replace_file("f", vec![Bytes::from_static(b"landed")]));
        assert!(futures::poll!(&mut replacement).is_pending());
        let mut removal = Box::pin(disk.remove_dir("d"));
        assert!(futures::poll!(&mut removal).is_pending());
    }
    simulate(20, || async {
        let host = Host::new();
        host.run(begin).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(host.content("f").await.unwrap(), "landed");
        assert_eq!(DiskCtl::current().files(host.key).len(), 1);
    });
}

#[test]
fn a_lock_is_freed_by_a_kill_and_not_by_the_dead_holder() {
    simulate(10, || async {
        let host = Host::new();
        let lock = |disk: Disk| async move { disk.lock(".lock").await };
        let dead: DirLock = host.run(lock).await.unwrap();
        assert_eq!(host.run(lock).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        host.kill();
        let held = host.run(lock).await.unwrap();
        drop(dead);
        assert_eq!(host.run(lock).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(held);
        host.run(lock).await.unwrap();
    });
}

#[test]
fn after_a_failed_sync_that_of_a_new_handle_succeeds_without_the_data() {
    simulate(11, || async {
        let host = Host::new();
        let ctl = DiskCtl::current();
        let mut lost = 0;
        let mut shown = 0;
        for _ in 0..60 {
            let fail = Failure { op: DiskOp::Sync, path: "/f".into(), count: 1, errno: libc::EIO };
            let before = |disk: Disk| async move { drop(put_durably(&disk, "f", vec![b'a'; 4096]).await) };
            host.run(before).await;
            ctl.fail(host.key, fail);
            let seen = host
                .run(|disk| async move {
                    let file = put(&disk, "f", vec![b'b'; 4096]).await;
                    assert_eq!(file.sync_data().await.unwrap_err().raw_os_error(), Some(libc::EIO));
                    assert!(file.read_at(0, 4096).await.is_err());
                    let file = disk.open_file("f", Open::Write).await.unwrap();
                    file.sync_data().await.unwrap();
                    file.read_at(0, 4096).await.unwrap()
                })
                .await;
            host.lose_power();

            let left = host.content("f").await.unwrap();
            lost += u32::from(left != vec![b'b'; 4096]);
            shown += u32::from(seen != left);
        }
        assert!(lost > 10 && shown > 5, "{lost} lost, {shown} of them were still shown before");
        assert_eq!(ctl.stats(host.key).failures, 60);
    });
}

#[test]
fn failures_affect_the_named_paths_and_operations_only() {
    simulate(12, || async {
        let host = Host::new();
        let ctl = DiskCtl::current();
        for op in [DiskOp::Write, DiskOp::Read] {
            let path = "topic-a".to_owned();
            ctl.fail(host.key, Failure { op, path, count: u64::MAX, errno: libc::EIO });
        }
        host.run(|disk| async move {
            let a = disk.open_file("topic-a", Open::Create).await.unwrap();
            let b = put(&disk, "topic-b", "fine").await;
            assert!(a.write_at(0, vec![Bytes::from_static(b"lost")]).await.is_err());
            assert!(a.read_at(0, 4).await.is_err());
            a.sync_data().await.unwrap();
            assert_eq!(b.read_at(0, 4).await.unwrap(), "fine");
        })
        .await;
        ctl.clear_failures(host.key);
        host.run(|disk| async move {
            put(&disk, "topic-a", "fine").await;
        })
        .await;
    });
}

#[test]
fn writes_to_a_full_disk_fail_until_a_file_is_removed() {
    simulate(13, || async {
        let host = Host::new();
        DiskCtl::current().limit(host.key, ROOT, 64 << 10);
        host.run(|disk| async move {
            let old = put(&disk, "old", vec![1; 40 << 10]).await;
            let new = disk.open_file("new", Open::Create).await.unwrap();
            let data = || vec![Bytes::from(vec![2; 32 << 10])];
            assert_eq!(new.write_at(0, data()).await.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
            assert_eq!(new.allocate(32 << 10).await.unwrap_err().raw_os_error(), Some(libc::ENOSPC));
            // Existing bytes can be overwritten, and a removed file counts until it is closed.
            old.write_at(0, vec![vec![3; 40 << 10].into()]).await.unwrap();
            disk.remove("old").await.unwrap();
            assert!(new.allocate(32 << 10).await.is_err());
            drop(old);
            new.allocate(32 << 10).await.unwrap();
            assert_eq!(disk.space().await.unwrap(), Space { total: 64 << 10, usable: 32 << 10 });
            new.write_at(0, data()).await.unwrap();
        })
        .await;
    });
}

#[test]
fn a_stall_of_one_path_leaves_the_others_alone() {
    simulate(14, || async {
        let host = Host::new();
        let ctl = DiskCtl::current();
        let until = now() + Duration::from_secs(5);
        host.run(|disk| async move { disk.create_dir_all("slow").await.unwrap() }).await;
        ctl.stall(host.key, "/data/slow", until);
        host.start(|disk| async move {
            put(&disk, "slow/f", "late").await;
        });

        let start = now();
        host.run(|disk| async move {
            put(&disk, "fast", "x").await.sync_data().await.unwrap();
        })
        .await;
        assert!(now() - start < Duration::from_secs(1));

        let slow =
            host.run(|disk| async move { disk.open_file("slow/f", Open::Create).await.unwrap() }).await;
        assert!(now() >= until);

        // A stall can be ended early: its operations continue.
        ctl.stall(host.key, "/data/slow", now() + Duration::from_secs(3600));
        let before = now();
        madsim::task::spawn(async move {
            sleep(Duration::from_secs(7)).await;
            DiskCtl::current().clear_stalls(host.key);
        });
        slow.sync_data().await.unwrap();
        let took: Duration = Instant::now() - before;
        assert!((Duration::from_secs(7)..Duration::from_secs(8)).contains(&took), "{took:?}");
    });
}

#[test]
fn a_sync_does_not_cover_later_writes() {
    simulate(15, || async {
        let host = Host::new();
        let slow = Duration::from_millis(5)..Duration::from_millis(6);
        DiskCtl::current().set_latency(host.key, Latency { sync: slow, ..Latency::default() });
        let mut lengths = BTreeSet::new();
        for _ in 0..60 {
            host.run(|disk| async move {
                let file = put_durably(&disk, "f", "before").await;
                let sync = file.sync_data();
                let write = file.write_at(6, vec![Bytes::from_static(b"meanwhile")]);
                let (synced, written) = futures::join!(sync, write);
                synced.and(written).unwrap();
            })
            .await;
            lengths.insert(DiskCtl::current().files(host.key)[0].durable_len);
            host.run(|disk| async move {
                disk.open_file("f", Open::Write).await.unwrap().truncate(6).await.unwrap();
            })
            .await;
        }
        assert_eq!(lengths, BTreeSet::from([6, 15]));
    });
}

#[test]
fn flipped_bits_affect_durable_bytes_only_and_are_read() {
    simulate(16, || async {
        let host = Host::new();
        let ctl = DiskCtl::current();
        host.run(|disk| async move {
            let file = put_durably(&disk, "f", vec![0; 100]).await;
            file.write_at(60, vec![Bytes::from_static(b"dirty")]).await.unwrap();
        })
        .await;
        assert!(ctl.flip_bit(host.key, "/data/f", 10, 3));
        assert!(!ctl.flip_bit(host.key, "/data/f", 60, 3));
        assert!(!ctl.flip_bit(host.key, "/data/missing", 0, 3));

        let left = host.content("f").await.unwrap();
        assert_eq!(left[10], 8);
        assert_eq!(ctl.read_raw(host.key, "/data/f", 10, 1)[0], 8);
        assert_eq!(ctl.read_raw(host.key, "/data/f", 60, 5), vec![0; 5]);
        assert_eq!(ctl.stats(host.key).bits_flipped, 1);
    });
}

#[test]
fn a_flipped_bit_reaches_a_process_only_with_a_load_of_its_page() {
    simulate(16, || async {
        let host = Host::new();
        let key = host.key;
        host.run(move |disk| async move {
            let file = put_durably(&disk, "f", vec![0; 10_000]).await;
            assert!(DiskCtl::current().flip_bit(key, "/data/f", 5000, 3));
            file.read_at(0, 4096).await.unwrap();
            assert_eq!(file.take_loaded_from(), None);
            assert_eq!(file.read_at(5000, 1).await.unwrap()[0], 8);
            assert_eq!(file.take_loaded_from(), Some(4096));
            file.read_at(5000, 1).await.unwrap();
            assert_eq!(file.take_loaded_from(), None);
        })
        .await;
    });
}

#[test]
fn a_replaced_disk_is_empty() {
    simulate(17, || async {
        let host = Host::new();
        host.run(|disk| async move {
            put_durably(&disk, "f", "gone").await;
        })
        .await;
        Handle::current().kill(host.id);
        DiskCtl::current().replace(host.key, ROOT);
        Handle::current().restart(host.id);
        assert_eq!(host.run(|disk| async move { disk.list("").await.unwrap() }).await, vec![]);
    });
}

#[test]
fn one_seed_gives_one_trace() {
    let story = |seed| {
        simulate(seed, || async {
            let host = Host::new();
            for round in 0..20 {
                host.run(move |disk| async move {
                    let file = put(&disk, "f", pattern(5000, round)).await;
                    file.sync_data().await.unwrap();
                    file.write_at(4000, vec![pattern(3000, round)]).await.unwrap();
                    disk.rename("f", "g").await.unwrap();
                })
                .await;
                host.lose_power();
            }
            trace::finish()
        })
    };
    assert_eq!(story(18), story(18));
    assert_ne!(story(18).0, story(19).0);
}
