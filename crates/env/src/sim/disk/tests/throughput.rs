//! Disks with throughput limits.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{Host, pattern, put, simulate};
use crate::clock::{now, sleep};
use crate::sim::disk::{DiskCtl, Latency, Throughput};

/// A host whose disk takes 100,000 bytes and 100 operations per second, and has almost no latency of its own.
fn limited_host() -> Host {
    let host = Host::new();
    let instant = || Duration::from_micros(1)..Duration::from_micros(2);
    let latency = Latency { read: instant(), write: instant(), sync: instant(), meta: instant(), slow: 0.0 };
    let limits = Throughput {
        bytes_per_s: NonZeroU32::new(100_000).unwrap(),
        operations_per_s: NonZeroU32::new(100).unwrap(),
    };
    DiskCtl::current().set_latency(host.key, latency);
    DiskCtl::current().set_throughput(host.key, limits);
    host
}

/// Writes files of these sizes, and syncs all at once. Returns the time of each sync, rounded down to 10 ms.
async fn sync_times_ms(host: Host, sizes: &'static [usize]) -> Vec<u128> {
    host.run(move |disk| async move {
        let mut files = vec![];
        for (index, size) in sizes.iter().enumerate() {
            files.push(put(&disk, &index.to_string(), pattern(*size, index)).await);
        }

        let began = now();
        let syncs = files.iter().map(|file| async move {
            file.sync_data().await.unwrap();
            (now() - began).as_millis() / 10 * 10
        });
        futures::future::join_all(syncs).await
    })
    .await
}

#[test]
fn syncs_wait_in_order_for_their_bytes() {
    simulate(1, || async {
        let times = sync_times_ms(limited_host(), &[10_000, 3_000, 1, 4_000]).await;
        assert_eq!(times, [0, 30, 30, 70]);
    });
}

#[test]
fn small_syncs_wait_for_operations_once_the_burst_is_spent() {
    simulate(2, || async {
        let times = sync_times_ms(limited_host(), &[1; 13]).await;
        assert_eq!(times[9..], [0, 10, 20, 30]);
    });
}

#[test]
fn a_wait_is_bounded_and_an_idle_disk_regains_one_burst() {
    simulate(3, || async {
        let host = limited_host();
        assert_eq!(sync_times_ms(host, &[1 << 20, 1]).await, [Throughput::WAIT_MAX.as_millis(); 2]);

        sleep(Duration::from_secs(5)).await;
        assert_eq!(sync_times_ms(host, &[10_000, 2_000]).await, [0, 20]);
    });
}
