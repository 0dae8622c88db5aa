//! Topics that are deleted, and perhaps created again under the same name.

use kafka_protocol::messages::DeleteTopicsRequest;

use super::*;
use crate::dev::report::traffic::TopicKey;

fn request() -> DeleteTopicsRequest {
    DeleteTopicsRequest::default().with_topic_names(vec![topic_name("t")])
}

/// Sends a record to the topic by its name, without a response.
fn send_by_name(run: &mut Run) {
    let mut request = produce_request(&batch(b"a", 1), -1);
    request.topic_data[0].name = topic_name("t");
    request.topic_data[0].topic_id = Uuid::nil();
    run.call(9, "p", &request, None);
}

fn detach(run: &mut Run) {
    run.recording.detach(&topic(), Moment(run.moment + 1));
}

fn report_on_deleted(run: &Run, listed: &[Topic]) -> Report {
    let mut report = Report::default();
    check::deleted_topics(&run.recording, &run.incidents, listed, run.checkpoint, &mut report);
    report
}

#[test]
fn only_a_deletion_names_topics_to_read() {
    assert_eq!(decode::topics_to_delete(&frame(4, "admin", &request())), [TopicKey::Name("t".to_owned())]);
    assert_eq!(decode::topics_to_delete(&frame(13, "p", &produce_request(&batch(b"a", 1), 1))), []);
}

#[test]
fn a_deleted_topic_is_checked_against_its_own_log_and_leaves_nothing_to_its_successor() {
    let mut run = Run::default();
    send_by_name(&mut run);
    detach(&mut run);
    let reading = run.read();
    run.recording.preserve(TOPIC_ID, reading);
    run.call(4, "admin", &request(), None);

    let successor = Topic { id: Uuid::from_u128(8), ..topic() };
    assert!(!run.recording.history(&successor).has_changes_since(Moment(0)));
    assert_eq!(run.recording.omissions_since(Moment(0)), []);
    assert_eq!(summary(&report_on_deleted(&run, &[successor])), ["unwritten 1"]);

    run.set_checkpoint();
    assert_eq!(report_on_deleted(&run, &[]).coverage.topics, 0);
}

#[test]
fn a_topic_whose_deletion_is_refused_keeps_its_history() {
    let mut run = Run::default();
    run.write_unanswered(&batch(b"a", 1));
    detach(&mut run);
    run.write(&batch(b"a", 1));
    assert_eq!(report_on_deleted(&run, &[topic()]).coverage.topics, 0);
    assert_eq!(run.findings(), ["duplicated 1"]);
}

#[test]
fn a_topic_that_was_not_read_before_its_deletion_makes_the_report_incomplete() {
    let mut run = Run::default();
    send_by_name(&mut run);
    detach(&mut run);
    assert!(!report_on_deleted(&run, &[]).is_complete());

    send_by_name(&mut run);
    run.call(4, "admin", &request(), None);
    assert_eq!(run.recording.omissions_since(Moment(0)), [Omission::Deleted("t".to_owned())]);
}

#[test]
fn a_used_topic_must_be_listed() {
    let mut run = Run::default();
    run.write(&batch(b"a", 1));
    assert!(!run.recording.has_unlisted_topic(&[topic()], Moment(0)));
    assert!(run.recording.has_unlisted_topic(&[], Moment(0)));
}
