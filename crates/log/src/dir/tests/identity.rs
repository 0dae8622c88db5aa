//! Tests of `meta.properties`: whose data directory it is.

use super::*;

#[test]
fn data_without_meta_properties_is_rejected_and_not_changed() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        dir.close().await.unwrap();
        drop(task);
        let disk = Disk::open(&root).unwrap();
        disk.remove(crate::format_version::META_FILE).await.unwrap();
        for _ in 0..2 {
            let rejected = LogDir::open(disk.clone(), config()).await.err().unwrap();
            assert!(
                matches!(&rejected, DirError::MetaMissing { beside, .. } if beside == ".journal"),
                "{rejected}"
            );
        }
        assert!(check(&disk, 1, None).await.is_err());
    });
}

#[test]
fn a_directory_of_another_process_cluster_node_or_format_is_rejected_with_advice() {
    run(|root| async move {
        let (mut dir, task) = open(&root).await;
        let again = LogDir::open(Disk::open(&root).unwrap(), config()).await.err().unwrap().to_string();
        assert!(again.contains("in use by another process; stop that one"), "{again}");
        dir.join_cluster("ours").await.unwrap();
        assert!(matches!(dir.join_cluster("other").await, Err(DirError::OtherCluster { .. })));
        dir.close().await.unwrap();
        assert!(matches!(task.await, Ok(Ok(()))));

        let other = DirConfig { cluster_id: Some("other".to_owned()), ..config() };
        let refused = LogDir::open(Disk::open(&root).unwrap(), other).await.err().unwrap();
        assert!(matches!(refused, DirError::OtherCluster { found, .. } if found == "ours"));
        let other = DirConfig { node_id: 2, ..config() };
        let rejected = LogDir::open(Disk::open(&root).unwrap(), other).await.err().unwrap();
        assert!(matches!(rejected, DirError::OtherNode { found: 1, expected: 2, .. }));

        let files = Files { disk: Disk::open(&root).unwrap() };
        let ours = String::from_utf8(files.read("meta.properties").await.unwrap().unwrap().to_vec()).unwrap();
        for (version, advice) in
            [(0, "start the build that wrote it"), (1, "which migrates it"), (4, "start a newer Norn")]
        {
            let other = ours.replace("format.version=2", &format!("format.version={version}"));
            files.replace("meta.properties", vec![other.into()]).await.unwrap();
            let refused = LogDir::open(Disk::open(&root).unwrap(), config()).await.err().unwrap();
            assert!(refused.to_string().contains(advice), "{refused}");
        }
    });
}

#[test]
fn a_directory_belongs_to_no_cluster_until_it_joins_one_and_keeps_what_is_noted() {
    run(|root| async move {
        let cluster = DirConfig { cluster_id: Some("ours".to_owned()), ..config() };
        let (mut dir, task) = LogDir::open(Disk::open(&root).unwrap(), cluster.clone()).await.unwrap();
        assert_eq!((&dir.meta().cluster_id, dir.meta().had_metadata_log), (&None, false));
        dir.join_cluster("ours").await.unwrap();
        dir.note_metadata_log().await.unwrap();

        let noted = dir.meta().clone();
        assert_eq!((noted.cluster_id.as_deref(), noted.had_metadata_log), (Some("ours"), true));
        // As a kill would: nothing is closed.
        task.abort();
        assert!(task.await.is_err());
        drop(dir);
        let (dir, _task) = LogDir::open(Disk::open(&root).unwrap(), cluster).await.unwrap();
        assert_eq!(*dir.meta(), noted);
    });
}
