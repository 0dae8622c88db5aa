//! Both back ends pass the same test. The checks of options ask no store.

use super::*;
use crate::{clock::Duration, testing::run};

fn soon() -> Instant {
    clock::now() + Duration::from_secs(60)
}

async fn names(store: &ObjectStore, folder: &str, after: Option<&str>, limit: usize) -> Vec<String> {
    store.list(folder, after, limit, soon()).await.unwrap().into_iter().map(|object| object.name).collect()
}

fn refusal(url: &str, options: &[(&str, &str)]) -> String {
    let options = options.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    ObjectStore::new(url, options).check().err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn objects_are_put_read_listed_in_pages_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = ObjectStore::new(&format!("file://{}/new", dir.path().display()), []);
    run(|| async move {
        assert!(names(&store, "", None, 9).await.is_empty());
        assert_eq!(store.get("a/1", 0..1, soon()).await.unwrap_err().kind(), StoreErrorKind::NotFound);
        for name in ["a/2", "a/b/1", "a-b/1", "a/1"] {
            store.put(name, vec!["012".into(), "345".into()], soon()).await.unwrap();
        }
        assert_eq!(store.get_parts("a/1", vec![1..2, 2..5], soon()).await.unwrap(), ["1", "234"]);
        assert_eq!(store.get_whole("a/1", 6, soon()).await.unwrap(), "012345");
        assert_eq!(store.get_whole("a/1", 5, soon()).await.unwrap_err().kind(), StoreErrorKind::Length);
        for range in [4..7, 8..9] {
            assert_eq!(store.get("a/1", range, soon()).await.unwrap_err().kind(), StoreErrorKind::Length);
        }
        assert_eq!(names(&store, "", None, 2).await, ["a-b/1", "a/1"]);
        assert_eq!(names(&store, "", Some("a/1"), 9).await, ["a/2", "a/b/1"]);
        assert_eq!(store.folders("", soon()).await.unwrap(), ["a", "a-b"]);
        store.delete(&["a/b/1".to_owned(), "a/3".to_owned()], soon()).await.unwrap();
        assert_eq!(names(&store, "a", None, 9).await, ["a/1", "a/2"]);
        assert!(store.folders("a", soon()).await.unwrap().is_empty());
    });
}

#[test]
fn one_of_several_creations_of_a_name_wins() {
    let dir = tempfile::tempdir().unwrap();
    let store = ObjectStore::new(&format!("file://{}/new", dir.path().display()), []);
    run(|| async move {
        let contents = ["0", "1", "2", "3"];
        let creations = contents.map(|content| store.create("a/1", content.into(), soon()));
        let mut outcomes = futures::future::try_join_all(creations).await.unwrap();
        let winner = outcomes.iter().position(|created| *created == Created::Yes).unwrap();
        outcomes.remove(winner);
        assert_eq!(outcomes, [Created::Exists; 3]);
        assert_eq!(store.get_whole("a/1", 1, soon()).await.unwrap(), contents[winner]);
        assert_eq!(store.list_all("", soon()).await.unwrap(), [Listed { name: "a/1".to_owned(), len: 1 }]);
    });
}

#[cfg(madsim)]
#[test]
fn a_simulated_store_can_miss_once_be_unmounted_and_be_full() {
    run(|| async {
        let store = ObjectStore::new("s3://a", []);
        let control = crate::sim::ObjectsCtl::of("s3://a");
        for number in 0..2500 {
            control.insert(&number.to_string(), "x".into());
        }
        control.set_false_misses(1.0);
        assert_eq!(store.get("0", 0..1, soon()).await.unwrap_err().kind(), StoreErrorKind::NotFound);
        assert_eq!(store.get("0", 0..1, soon()).await.unwrap(), "x");

        control.set_unmounted(None, true);
        assert!(store.list_all("", soon()).await.unwrap().is_empty());
        store.put("a", vec![], soon()).await.unwrap_err();
        store.delete(&["0".to_owned()], soon()).await.unwrap();

        control.heal();
        control.set_full(true);
        store.create("a", Bytes::new(), soon()).await.unwrap_err();
        store.delete(&["1".to_owned()], soon()).await.unwrap();
        assert_eq!(store.list_all("", soon()).await.unwrap().len(), 2499);
    });
}

#[test]
fn an_invalid_address_is_refused_and_not_repeated() {
    for url in ["", "norn", "ftp://a", "s3:a", "s3://", "s3://a/../b", "s3://user:Hunter2@a", "file://mnt/a"]
    {
        let text = refusal(url, &[]);
        assert!(text.starts_with("remote.log.storage.url must be") && !text.contains("Hunter2"), "{url}");
    }
    for endpoint in ["127.0.0.1:1", "https://user:Hunter2@127.0.0.1", "https://127.0.0.1/?Hunter2"] {
        let text = refusal("s3://a", &[("endpoint", endpoint)]);
        assert!(text.starts_with("rsm.config.endpoint must be") && !text.contains("Hunter2"), "{endpoint}");
    }
}

#[cfg(not(madsim))]
#[test]
fn a_bucket_needs_stated_credentials_and_known_options() {
    let id = ("access.key.id", "a");
    let key = ("aws_secret_access_key", "b");
    let endpoint = ("endpoint", "https://127.0.0.1:1");
    let base = ("base.url", "https://127.0.0.1:1");
    let managed = vec![endpoint, ("account.key", "a"), ("credential.type", "managed_identity")];
    for (url, options) in [("s3://a", vec![endpoint, id]), ("gs://a", vec![base]), ("az://a", managed)] {
        assert!(refusal(url, &options).contains("rsm.config.credentials=instance"), "{url}");
    }
    assert_eq!(refusal("s3://a/b", &[endpoint, id, key]), "");
    assert_eq!(
        refusal("s3://a", &[endpoint, id, key, ("regio", "a")]),
        "rsm.config.regio is not an option of s3://a"
    );
    assert!(refusal("s3://a", &[("endpoint", "http://127.0.0.1:1"), id, key]).contains("allow.http"));
}

#[cfg(not(madsim))]
#[test]
fn the_file_of_an_interrupted_put_is_listed_and_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a#1"), "half").unwrap();
    let store = ObjectStore::new(&dir.path().display().to_string(), []);
    run(|| async move { store.delete(&names(&store, "", None, 9).await, soon()).await.unwrap() });
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[cfg(madsim)]
#[test]
fn a_late_put_takes_effect_after_its_caller_has_given_up() {
    use crate::sim::{ObjectsCtl, objects::ObjectFaults};
    run(|| async {
        let store = ObjectStore::new("s3://a", []);
        let control = ObjectsCtl::of("s3://a");
        let late_by = Duration::from_secs(1000);
        control.set_faults(None, ObjectFaults { late_puts: 1.0, late_by, ..ObjectFaults::default() });
        assert_eq!(store.put("a", vec![], soon()).await.unwrap_err().kind(), StoreErrorKind::TimedOut);
        assert!(!control.contains("a"));
        clock::sleep(late_by).await;
        assert_eq!(names(&store, "", None, 9).await, ["a"]);
    });
}
