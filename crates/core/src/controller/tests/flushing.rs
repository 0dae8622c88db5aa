//! Intervals between syncs beside `flush.mode`.

use super::*;

/// A broker that was started with this `flush.mode`, and a topic `plain`.
struct Flushing(Cluster);

impl Flushing {
    fn started_with(mode: &str) -> Flushing {
        let mut cluster = Cluster::with_brokers(1);
        cluster.controller.config.static_configs = [("flush.mode".to_owned(), mode.to_owned())].into();
        cluster.create(plain("plain")).unwrap();
        Flushing(cluster)
    }

    fn alter(&mut self, target: ConfigTarget, edits: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        let op = |value: &Option<&str>| if value.is_some() { ConfigOp::Set } else { ConfigOp::Delete };
        let edits = edits.iter().map(|(name, value)| edit(name, op(value), *value)).collect();
        self.0.item(alter(target, Wanted::Edited(edits)))
    }

    fn topic(&mut self, edits: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        self.alter(ConfigTarget::Topic("plain".to_owned()), edits)
    }

    fn cluster(&mut self, edits: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        self.alter(ConfigTarget::ClusterDefault, edits)
    }

    fn broker(&mut self, edits: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        self.alter(ConfigTarget::Broker(NodeId(1)), edits)
    }

    /// Would a topic be created?
    fn new_topic(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let configs = vec![(name.to_owned(), Some(value.to_owned()))];
        let topics = vec![CreatableTopic { configs, ..plain("new") }];
        let request = Request::CreateTopics { topics, validate_only: true, protect_internal: true };
        let Response::Topics(topics) = self.0.ask(request) else { panic!() };
        topics.into_iter().next().unwrap().map(drop)
    }
}

fn rejected_for_no_sync(result: Result<(), Failure>) {
    let failure = result.unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidConfig, "{failure}");
    assert!(failure.message.contains("use flush.mode=sync"), "{failure}");
}

#[test]
fn an_interval_between_syncs_is_rejected_where_nothing_is_synced() {
    let mut flushing = Flushing::started_with("async");
    for (name, value) in [("flush.messages", "1"), ("flush.ms", "1000")] {
        rejected_for_no_sync(flushing.topic(&[(name, Some(value)), ("flush.mode", Some("async"))]));
    }
    rejected_for_no_sync(flushing.cluster(&[("log.flush.interval.messages", Some("1"))]));
    rejected_for_no_sync(flushing.cluster(&[("log.flush.interval.ms", Some("1000"))]));
    assert_eq!(flushing.topic(&[("flush.messages", Some("9223372036854775807"))]), Ok(()), "Kafka's default");
}

#[test]
fn the_interval_of_a_topic_wins_over_a_mode_that_it_inherits() {
    let mut flushing = Flushing::started_with("async");
    for (name, value) in [("flush.messages", "1"), ("flush.ms", "1000")] {
        assert_eq!(flushing.new_topic(name, value), Ok(()));
        assert_eq!(flushing.topic(&[(name, Some(value))]), Ok(()));
        rejected_for_no_sync(flushing.topic(&[("flush.mode", Some("async"))]));
    }
}

#[test]
fn what_asks_for_syncs_is_not_made_async() {
    let mut flushing = Flushing::started_with("sync");
    assert_eq!(flushing.new_topic("flush.messages", "1"), Ok(()));
    assert_eq!(flushing.topic(&[("flush.ms", Some("1"))]), Ok(()));
    rejected_for_no_sync(flushing.topic(&[("flush.mode", Some("async"))]));
    assert_eq!(flushing.topic(&[("flush.ms", None), ("flush.mode", Some("async"))]), Ok(()));
    let by_topic = flushing.cluster(&[("log.flush.interval.ms", Some("1"))]).unwrap_err();
    assert!(by_topic.message.starts_with("Topic plain: log.flush.interval.ms (1)"), "{by_topic}");
    rejected_for_no_sync(Err(by_topic));
    assert_eq!(flushing.topic(&[("flush.mode", None)]), Ok(()));
    assert_eq!(flushing.cluster(&[("log.flush.interval.ms", Some("1"))]), Ok(()));
    rejected_for_no_sync(flushing.cluster(&[("flush.mode", Some("async"))]));
    rejected_for_no_sync(flushing.new_topic("flush.mode", "async"));
}

#[test]
fn what_one_broker_is_set_to_counts_for_its_topics_syncs() {
    let mut flushing = Flushing::started_with("sync");
    assert_eq!(flushing.topic(&[("flush.ms", Some("1"))]), Ok(()));
    assert_eq!(flushing.broker(&[("flush.mode", Some("async"))]), Ok(()));
    rejected_for_no_sync(flushing.cluster(&[("log.flush.interval.ms", Some("1"))]));
}

#[test]
fn a_topic_that_lost_its_mode_at_a_restart_can_still_be_changed() {
    let mut flushing = Flushing::started_with("sync");
    flushing.topic(&[("flush.messages", Some("1"))]).unwrap();
    flushing.0.controller.config.static_configs.insert("flush.mode".into(), "async".into());
    assert_eq!(flushing.topic(&[("retention.ms", Some("5"))]), Ok(()));
    assert_eq!(flushing.cluster(&[("flush.mode", Some("async"))]), Ok(()));
    assert_eq!(flushing.topic(&[("flush.mode", Some("sync"))]), Ok(()));
}
