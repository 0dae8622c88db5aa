//! What a power loss keeps of unsynced bytes and names.

use super::*;

#[test]
fn synced_data_survives_power_losses_and_the_rest_is_lost_in_every_way() {
    simulate(1, || async {
        let host = Host::new();
        let mut all = 0;
        let mut nothing = 0;
        let mut torn = 0;
        let mut holes = 0;
        for round in 0..300 {
            let content = pattern(9000, round);
            let data = content.clone();
            let synced = 700 + round * 3;
            host.run(move |disk| async move {
                let file = disk.open_file("log", Open::Create).await.unwrap();
                file.truncate(0).await.unwrap();
                file.write_at(0, vec![data.slice(..synced)]).await.unwrap();
                file.sync_data().await.unwrap();
                disk.sync_dir("").await.unwrap();
                for start in (synced..data.len()).step_by(1300) {
                    let end = data.len().min(start + 1300);
                    file.write_at(start as u64, vec![data.slice(start..end)]).await.unwrap();
                }
            })
            .await;
            host.lose_power();

            let left = host.content("log").await.unwrap();
            assert_eq!(left[..synced], content[..synced]);
            assert!(left.iter().zip(&content).all(|(left, written)| *left == 0 || left == written));
            let zeros = left.contains(&0);
            holes += u32::from(zeros);
            all += u32::from(left == content);
            nothing += u32::from(left.len() == synced);
            torn += u32::from(!zeros && (left.len() - synced) % 1300 != 0 && left.len() < content.len());
        }

        let seen = (all, nothing, torn, holes);
        assert!(all > 5 && nothing > 5 && torn > 5 && holes > 5, "{seen:?}");
        let stats = DiskCtl::current().stats(host.key);
        assert_eq!(stats.power_losses, 300);
        assert!(stats.bytes_lost > 0 && stats.torn_writes > 0, "{stats:?}");
    });
}

#[test]
fn an_overwritten_sector_is_old_or_new_or_torn_once() {
    simulate(2, || async {
        let host = Host::new();
        let mut mixed = 0;
        for _ in 0..200 {
            host.run(|disk| async move {
                let file = put_durably(&disk, "f", vec![b'a'; 8192]).await;
                file.write_at(0, vec![vec![b'b'; 8192].into()]).await.unwrap();
                file.write_at(0, vec![vec![b'c'; 8192].into()]).await.unwrap();
            })
            .await;
            host.lose_power();
            let left = host.content("f").await.unwrap();
            let sectors: Vec<_> = left.chunks(512).collect();
            let inside = sectors.iter().filter(|sector| sector.iter().any(|b| *b != sector[0])).count();
            assert!(inside <= 1, "{inside} sectors torn inside");
            mixed += u32::from(sectors.iter().any(|sector| sector[0] != sectors[0][0]));
        }
        assert!(mixed > 20, "{mixed}");
    });
}

#[test]
fn a_lost_truncation_takes_the_later_writes_along() {
    simulate(3, || async {
        let host = Host::new();
        let mut outcomes = BTreeSet::new();
        for _ in 0..100 {
            host.run(|disk| async move {
                let file = put_durably(&disk, "f", vec![b'a'; 1000]).await;
                file.truncate(400).await.unwrap();
                file.write_at(400, vec![vec![b'b'; 100].into()]).await.unwrap();
            })
            .await;
            host.lose_power();
            let left = host.content("f").await.unwrap();
            if left.len() > 500 {
                assert_eq!(left, vec![b'a'; 1000]);
            }
            outcomes.insert(left.len());
        }
        assert!(
            outcomes.contains(&1000) && outcomes.contains(&400) && outcomes.contains(&500),
            "{outcomes:?}"
        );
    });
}

#[test]
fn an_unsynced_name_is_lost_though_its_file_is_synced() {
    simulate(4, || async {
        let host = Host::new();
        let mut lost = 0;
        for _ in 0..50 {
            host.run(|disk| async move {
                if disk.exists("f").await.unwrap() {
                    disk.remove("f").await.unwrap();
                    disk.sync_dir("").await.unwrap();
                }
                put(&disk, "f", "synced").await.sync_data().await.unwrap();
            })
            .await;
            host.lose_power();
            match host.content("f").await {
                None => lost += 1,
                Some(left) => assert_eq!(left, "synced"),
            }
        }
        assert!((5..45).contains(&lost), "{lost}");
        host.run(|disk| async move {
            put_durably(&disk, "g", "kept").await;
        })
        .await;
        for _ in 0..20 {
            host.lose_power();
            assert_eq!(host.content("g").await.unwrap(), "kept");
        }
    });
}

#[test]
fn a_directory_synced_into_an_unsynced_parent_is_lost_as_a_whole() {
    simulate(5, || async {
        let host = Host::new();
        let mut lost = 0;
        for _ in 0..50 {
            host.run(|disk| async move {
                if disk.exists("d").await.unwrap() {
                    disk.remove_dir("d").await.unwrap();
                    disk.sync_dir("").await.unwrap();
                }
                disk.create_dir_all("d").await.unwrap();
                put(&disk, "d/f", "synced").await.sync_data().await.unwrap();
                disk.sync_dir("d").await.unwrap();
            })
            .await;
            host.lose_power();
            match host.content("d/f").await {
                None => lost += 1,
                Some(left) => assert_eq!(left, "synced"),
            }
        }
        assert!((5..45).contains(&lost), "{lost}");
    });
}

#[test]
fn a_rename_is_lost_or_kept_as_a_whole() {
    simulate(6, || async {
        let host = Host::new();
        let mut kept = 0;
        for _ in 0..60 {
            host.run(|disk| async move {
                disk.create_dir_all("d").await.unwrap();
                put_durably(&disk, "d/current", "old").await;
                put_durably(&disk, "new", "new").await;
                disk.sync_dir("d").await.unwrap();
                disk.rename("new", "d/current").await.unwrap();
            })
            .await;
            host.lose_power();
            match (host.content("new").await.as_deref(), host.content("d/current").await.as_deref()) {
                (Some(b"new"), Some(b"old")) => {}
                (None, Some(b"new")) => kept += 1,
                other => panic!("{other:?}"),
            }
        }
        assert!((5..55).contains(&kept), "{kept}");
    });
}

#[test]
fn syncing_either_directory_of_a_rename_keeps_it() {
    simulate(7, || async {
        let host = Host::new();
        for dir in ["", "d"].repeat(15) {
            host.run(move |disk| async move {
                disk.create_dir_all("d").await.unwrap();
                disk.sync_dir("").await.unwrap();
                put(&disk, "new", "new").await.sync_data().await.unwrap();
                disk.rename("new", "d/f").await.unwrap();
                disk.sync_dir(dir).await.unwrap();
            })
            .await;
            host.lose_power();
            assert_eq!(host.content("new").await, None);
            assert_eq!(host.content("d/f").await.unwrap(), "new");
        }
    });
}
