use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::FutureExt;
use norn_core::health::{HealthIssue, Subject};
use norn_node::metrics::{ClusterSnapshot, RegisteredNode};
use regex_lite::Regex;

use super::scan::{TopicRow, group_rows};
use super::traffic::{Rates, Sample};
use super::*;
use crate::client::offsets::{Bounds, LogBounds, Offsets};
use crate::group::read::{Group, Groups};

fn page(snapshot: &NodeSnapshot, scan: &Scan, query: &str, host: &str) -> String {
    Templates::new().running(snapshot, Some(scan), false, &Selection::parse(query, host).unwrap(), 0).unwrap()
}

/// The words of a page, without its tags.
fn text(page: &str) -> String {
    Regex::new("<[^>]*>").unwrap().replace_all(page, " ").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_rate_sums_the_rises_of_the_brokers_counters_also_if_one_is_new_or_has_restarted() {
    let at = clock::now();
    let sample = |seconds: u64, counts: &[(i32, &str, u64)]| {
        let mut counters: BTreeMap<i32, BTreeMap<String, [u64; 3]>> = BTreeMap::new();
        for &(broker, topic, records) in counts {
            counters.entry(broker).or_default().insert(topic.to_owned(), [records, 0, 0]);
        }
        Sample { at: at + Duration::from_secs(seconds), counters }
    };
    let earlier = sample(0, &[(1, "busy", 10), (2, "busy", 0), (1, "again", 900)]);
    let later =
        sample(2, &[(1, "busy", 30), (2, "busy", 4), (1, "again", 2), (1, "new", 400), (3, "busy", 99)]);
    let rates = Rates::between(&earlier, &later);
    let records: Vec<_> = rates.topics.iter().map(|(topic, rates)| (topic.as_str(), rates[0])).collect();
    assert_eq!(records, [("again", 1.0), ("busy", 12.0), ("new", 200.0)]);
    assert_eq!(rates.total, [213.0, 0.0, 0.0]);
}

#[test]
fn ten_thousand_topics_and_groups_give_a_small_page_and_each_can_be_reached() {
    let topic =
        |number: u64| TopicRow { name: format!("t{number}x"), bytes: Some(number), ..TopicRow::default() };
    let group = |number: i64| {
        let committed = Offsets::from([(("orders".to_owned(), 0), number)]);
        let group = Group { committed, is_described: true, has_offsets: true, ..Group::default() };
        (format!("g{number}x"), group)
    };
    let mut groups: Groups = (1..10_000).map(group).collect();
    groups.insert("g".repeat(30_000), group(0).1);
    let logs =
        LogBounds::from([(("orders".to_owned(), 0), Some(Bounds { start: 5, stable: 10_000, end: 10_000 }))]);
    let topic_rows = (0..10_000).map(topic).collect();
    let scan = Scan { topic_rows, group_rows: group_rows(&groups, &logs), groups, logs, ..Scan::default() };
    let shown = |query: &str| text(&page(&NodeSnapshot::default(), &scan, query, ""));

    let first = page(&NodeSnapshot::default(), &scan, "", "");
    assert!(first.len() < 60_000, "{}", first.len());
    for (query, part) in [
        ("", "Partitions t9999x"),
        ("", "g… 0 10,000 5 g1x 0 9,999 4"),
        ("", "1 to 50 of 10,000 Next"),
        ("table=topics&page=2", "Partitions t9949x"),
        ("table=groups&page=999", "g9999x 0 1 0 9,951 to 10,000 of 10,000 Previous"),
        ("filter=+T17X", "Partitions t17x – – – 17 B 0 Norn"),
        ("group=g2x", "orders 0 – 5 2 10,000 9,998 3"),
        ("group=other", "knows no group"),
    ] {
        assert!(shown(query).contains(part), "{query}: {}", shown(query));
    }
    assert!(Selection::parse("page=0", "").is_err());
}

#[test]
fn other_nodes_are_links_only_for_a_browser_that_reaches_this_one_by_its_own_host() {
    let reached_at = |address: &str| {
        let node = |(id, host): (i32, &str)| RegisteredNode {
            id,
            host: host.to_owned(),
            ..RegisteredNode::default()
        };
        let nodes = (0..).zip(["a", "b", "a"]).map(node).collect();
        let cluster = ClusterSnapshot { nodes, ..ClusterSnapshot::default() };
        page(&NodeSnapshot { cluster, ..NodeSnapshot::default() }, &Scan::default(), "", address)
    };
    let links = |address: &str| reached_at(address).matches("<a id=\"node-").count();
    assert_eq!(["a:9644", "localhost:9644", "a", "<"].map(links), [1, 0, 0, 0]);
    assert!(reached_at("a:9644").contains("b:9644"));
}

struct Counting {
    snapshots: AtomicUsize,
    scanner: Scanner,
}

impl Monitor for Counting {
    fn metrics(&self) -> String {
        String::new()
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }

    fn snapshot(&self) -> NodeSnapshot {
        self.snapshots.fetch_add(1, Relaxed);
        let issue = HealthIssue { subject: Subject::OfflineDirectory, count: 1, text: "<b>disk".to_owned() };
        NodeSnapshot { issues: vec![issue], ..NodeSnapshot::default() }
    }

    fn scanner(&self) -> Option<&Scanner> {
        Some(&self.scanner)
    }
}

#[tokio::test]
async fn viewers_share_snapshots_and_scans_and_get_problems_as_text() {
    let scans = Arc::new(AtomicUsize::new(0));
    let counted = scans.clone();
    let scanner = Scanner::start(move |_| {
        counted.fetch_add(1, Relaxed);
        std::future::ready(Scan { issues: vec!["<i>other".to_owned()], ..Scan::default() }).boxed()
    });
    let monitor = Arc::new(Counting { snapshots: AtomicUsize::new(0), scanner });
    let page = StatusPage::new();
    let selection = Selection::parse("", "").unwrap();
    let began = clock::now();
    let requests = (0..30).map(|_| page.respond(Stage::Serving(monitor.clone()), &selection));
    for response in futures::future::join_all(requests).await {
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(
            String::from_utf8_lossy(&body).contains("<li>&lt;b&gt;disk</li><li>&lt;i&gt;other</li>"),
            "{body:?}"
        );
    }
    let most = 1 + (clock::now() - began).as_secs() as usize;
    assert!(monitor.snapshots.load(Relaxed) <= most && scans.load(Relaxed) <= most);
}
