//! Cases that the directories in `tests/fixtures` do not contain.

use bytes::Bytes;
use norn_protocol::types::{NodeId, PartitionIndex, ProducerId, TopicId};
use uuid::Uuid;

use super::metadata::registered_id;
use super::*;
use crate::metadata::{Batch, Image, State};

const DIRECTORIES: [Uuid; 2] = [Uuid::from_u128(7), Uuid::from_u128(8)];
/// The index of the registration in [`log`].
const BROKER_EPOCH: i64 = 1;

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes()[..], text.as_bytes()].concat()
}

fn some(text_of: &str) -> Vec<u8> {
    [vec![1], text(text_of)].concat()
}

fn list(items: &[Vec<u8>]) -> Vec<u8> {
    [(items.len() as u32).to_be_bytes().to_vec(), items.concat()].concat()
}

fn int(number: i32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn id(number: u128) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn command(kind: u8, fields: &[Vec<u8>]) -> Vec<u8> {
    [vec![0, 1, 0, kind, 0], fields.concat()].concat()
}

/// The command as a request of node 1.
fn request(broker_epoch: i64, counter: u64, command: &[u8]) -> Vec<u8> {
    [&command[..4], &[1], &int(1), &broker_epoch.to_be_bytes(), &counter.to_be_bytes(), &command[5..]]
        .concat()
}

fn register(incarnation: u128) -> Vec<u8> {
    let directories = list(&DIRECTORIES.map(|directory| id(registered_id(directory).as_u128())));
    command(2, &[int(1), id(incarnation), directories, text("host"), vec![0, 9, 0]])
}

fn create(name: &str, topic: u128, node: i32) -> Vec<u8> {
    command(4, &[text(name), id(topic), list(&[list(&[int(node)])]), list(&[])])
}

fn add_partition(topic: u128, first: i32) -> Vec<u8> {
    command(6, &[id(topic), int(first), list(&[list(&[int(1)])])])
}

fn set(topic: u128, value: &str, expected: Option<&str>) -> Vec<u8> {
    let expected = expected.map_or(vec![0], |expected| [vec![1], some(expected)].concat());
    command(7, &[vec![0], id(topic), list(&[[text("name"), some(value), expected].concat()])])
}

fn entry(index: u8, command: &[u8]) -> Bytes {
    assert!(command.len() < 128, "its length is one byte");
    [&[1, 1, 0x18, index, 0x22, command.len() as u8][..], command].concat().into()
}

/// A WAL with a registration and these commands.
fn log(commands: &[Vec<u8>]) -> Vec<Bytes> {
    let commands = [vec![register(1)], commands.to_vec()].concat();
    (1..).zip(commands).map(|(index, command)| entry(index, &command)).collect()
}

/// The image of a node with these data directories, in which no log is found.
fn image_with(wal: &[Bytes], directories: &[Uuid]) -> Image {
    let node = Node { id: NodeId(1), cluster_id: "cluster", directories };
    let records = read_metadata(None, wal).unwrap().records(&node, |_, _, _| None);
    let mut state = State::new();
    state.apply(1, &Batch { records }).unwrap();
    state.image().clone()
}

fn image(commands: &[Vec<u8>]) -> Image {
    image_with(&log(commands), &DIRECTORIES)
}

#[test]
fn commands_that_were_rejected_have_no_effect() {
    let image = image(&[
        create("a.b", 1, 1),
        create("a.b", 2, 1),
        create("a_b", 3, 1),
        create("on-another-node", 4, 2),
        add_partition(1, 1),
        add_partition(1, 1),
        set(1, "first", None),
        set(1, "second", Some("first")),
        set(1, "outdated", Some("first")),
        set(2, "of no topic", None),
    ]);
    let topics: Vec<_> =
        image.topics().map(|topic| (topic.id, topic.partition_count(), &*topic.configs["name"])).collect();
    assert_eq!(topics, [(TopicId(Uuid::from_u128(1)), 2, "second")]);
}

#[test]
fn a_repeated_request_and_one_of_an_earlier_incarnation_have_no_effect() {
    let created = request(BROKER_EPOCH, 1, &create("deleted", 1, 1));
    let deleted = request(BROKER_EPOCH, 2, &command(5, &[id(1)]));
    let kept = request(BROKER_EPOCH, 3, &create("kept", 2, 1));
    let late = request(BROKER_EPOCH, 4, &create("late", 3, 1));
    let image = image(&[created.clone(), deleted, created, kept, register(2), late]);
    assert_eq!(image.topics().map(|topic| &*topic.name).collect::<Vec<_>>(), ["kept"]);
}

#[test]
fn no_leader_epoch_and_no_producer_id_is_given_out_again() {
    let allocate = command(8, &[int(1), BROKER_EPOCH.to_be_bytes().to_vec(), int(1000)]);
    let image = image(&[create("t", 1, 1), allocate.clone(), register(2), register(3), allocate]);
    let partition = image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap();
    assert!(partition.leader_epoch.0 >= 2 && partition.leader.is_none(), "{partition:?}");
    assert_eq!(image.next_producer_id(), ProducerId(2000));
}

#[test]
fn a_log_that_is_not_found_belongs_to_a_missing_directory_if_there_is_one() {
    let directory = |present: &[Uuid]| {
        let image = image_with(&log(&[create("t", 1, 1)]), present);
        let partition = image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap();
        partition.directory_on(NodeId(1))
    };
    assert_eq!(directory(&DIRECTORIES), Some(Uuid::nil()));
    assert_eq!(directory(&DIRECTORIES[..1]), Some(registered_id(DIRECTORIES[1])));
}

#[test]
fn a_log_with_missing_parts_is_corrupt() {
    let read = |record: Bytes| read_metadata(None, &[log(&[]), vec![record]].concat()).unwrap_err().0;
    assert_eq!(read(entry(3, &[])), "entries are missing");
    assert_eq!(read(Bytes::from_static(&[1, 2, 0x18, 2])), "committed entries are missing");
    assert_eq!(read(Bytes::from_static(&[1, 3, 0x10, 1])), "the snapshot that its WAL continues is missing");
    assert_eq!(read(entry(2, &command(11, &[]))), "a command has a kind that format 1 did not have");
}
