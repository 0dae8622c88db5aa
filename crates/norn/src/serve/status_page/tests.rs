use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use norn_broker::{LoadSnapshot, NodeSnapshot, TopSeries, TopicLoad};
use norn_core::health::{HealthIssue, Subject};
use norn_node::metrics::{ClusterSnapshot, RegisteredNode};
use regex_lite::Regex;

use super::*;

/// The page for these snapshots, which were taken 2 s apart.
fn page(earlier: &NodeSnapshot, snapshot: NodeSnapshot, query: &str, host: &str) -> String {
    let reading = Reading::new(snapshot, earlier, Duration::from_secs(2));
    Templates::new().running(&reading, false, &Selection::parse(query, host).unwrap()).unwrap()
}

fn with_topics(topics: TopicLoad) -> NodeSnapshot {
    NodeSnapshot { load: Some(LoadSnapshot { topics, ..LoadSnapshot::default() }), ..NodeSnapshot::default() }
}

/// The words of a page, without its tags.
fn text(page: &str) -> String {
    Regex::new("<[^>]*>").unwrap().replace_all(page, " ").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_rate_is_the_rise_of_a_counter_also_if_that_is_new_or_has_restarted() {
    let records = |counts: &[(&str, u64)]| {
        let named = counts.iter().map(|&(topic, count)| (Arc::from(topic), count)).collect();
        with_topics(TopicLoad { records_in: TopSeries { named, rest: 0 }, ..TopicLoad::default() })
    };
    let earlier = records(&[("busy", 10), ("idle", 7), ("again", 900)]);
    let later = records(&[("busy", 2_469_144), ("idle", 7), ("again", 1), ("new", 400)]);
    let shown = text(&page(&earlier, later, "sort=records", ""));
    assert!(shown.contains("busy 1,234,567 – – – new 200 – – – again 0.5 – – – idle 0 –"), "{shown}");
}

#[test]
fn ten_thousand_topics_give_a_small_page_whose_total_and_filter_cover_all() {
    let filtered = |query: &str| {
        let named = (0..10_000).map(|n| (Arc::from(format!("t{n}x")), n)).collect();
        let topics = TopicLoad { sizes: TopSeries { named, rest: 10_000_000 }, ..TopicLoad::default() };
        page(&NodeSnapshot::default(), with_topics(topics), query, "")
    };
    let all = filtered("");
    assert!(all.len() < 40_000, "{}", all.len());
    let shown = text(&all);
    for part in
        ["Stored 60.0 MB", "Size t9999x", "metrics.series.max 0 0 B 0 B 10.0 MB", "first 100 of the 10,000"]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(text(&filtered("filter=+T17X")).contains("Size t17x – – – 17 B Beyond"));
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
        page(&NodeSnapshot::default(), NodeSnapshot { cluster, ..NodeSnapshot::default() }, "", address)
    };
    let links = |address: &str| reached_at(address).matches("<a id=\"node-").count();
    assert_eq!(["a:9644", "localhost:9644", "a", "<"].map(links), [1, 0, 0, 0]);
    assert!(reached_at("a:9644").contains("b:9644"));
}

#[derive(Default)]
struct Counting(AtomicUsize);

impl Monitor for Counting {
    fn metrics(&self) -> String {
        String::new()
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }

    fn snapshot(&self) -> NodeSnapshot {
        self.0.fetch_add(1, Relaxed);
        let issue = HealthIssue { subject: Subject::OfflineDirectory, count: 1, text: "<b>disk".to_owned() };
        NodeSnapshot { issues: vec![issue], ..NodeSnapshot::default() }
    }
}

#[tokio::test]
async fn viewers_share_measurements_and_get_problems_as_text() {
    let page = StatusPage::new();
    let monitor = Arc::new(Counting::default());
    let selection = Selection::parse("", "").unwrap();
    let began = clock::now();
    let requests = (0..30).map(|_| page.respond(Stage::Serving(monitor.clone()), &selection));
    for response in futures::future::join_all(requests).await {
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(String::from_utf8_lossy(&body).contains("<li>&lt;b&gt;disk</li>"), "{body:?}");
    }
    assert!(monitor.0.load(Relaxed) as u64 <= 2 + (clock::now() - began).as_secs());
}
