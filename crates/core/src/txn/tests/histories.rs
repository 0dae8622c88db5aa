//! Random histories: two clients compete for one transactional id, while appends fail, coordinators change, responses get lost, and
//! copies of requests and markers arrive late. Models of the partitions note which marker ends which transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use proptest::prelude::*;

use super::rig::{EXPIRATION, Rig, TIMEOUT, partition};
use crate::group::Slot;
use crate::txn::state::LAST_EPOCH;
use crate::txn::{Marker, Producer, Request, TopicPartition, TxnReply};

/// A client, and the number of one of its transactions.
type Label = (usize, u32);

#[derive(Default)]
struct Client {
    is_version_2: bool,
    producer: Option<Producer>,
    number: u32,
    has_written: bool,
    has_failed: bool,
    pending: Option<(Slot, Request)>,
}

/// One producer id in one partition.
#[derive(Default)]
struct Written {
    epoch: ProducerEpoch,
    last_marker: Option<(LeaderEpoch, Offset)>,
    open: BTreeSet<Label>,
}

struct World {
    rig: Rig,
    clients: [Client; 2],
    partitions: BTreeMap<(TopicPartition, ProducerId), Written>,
    /// Whether each transaction is committed, by its markers and by the response to its client.
    outcomes: BTreeMap<Label, bool>,
    /// What the network may deliver again.
    old_markers: Vec<(Marker, TopicPartition)>,
    old_requests: Vec<Request>,
}

impl World {
    fn act(&mut self, kind: u8, choice: usize) {
        match kind {
            0..=11 => self.run_client(choice % 2, choice / 2),
            12..=18 => self.rig.commit(),
            19..=21 => self.write_markers(if choice.is_multiple_of(3) { 1 } else { usize::MAX }),
            22..=23 => self.rig.allocate(!choice.is_multiple_of(4)),
            24 => self.rig.reject(),
            25 => self.rig.fail_over(choice % 3, !choice.is_multiple_of(4)),
            26 if choice.is_multiple_of(16) => self.rig.pass(EXPIRATION),
            26..=27 => self.rig.pass(Duration::from_millis([0, 60, 600, 6000][choice % 4])),
            28 if !self.old_markers.is_empty() => {
                let (marker, to) = self.old_markers[choice % self.old_markers.len()].clone();
                self.deliver(marker, to);
            }
            29 if !self.old_requests.is_empty() => {
                self.rig.send(self.old_requests[choice % self.old_requests.len()].clone());
            }
            _ => {}
        }
        self.receive(0, choice.is_multiple_of(7));
        self.receive(1, choice.is_multiple_of(7));
    }

    fn run_client(&mut self, index: usize, choice: usize) {
        let client = &mut self.clients[index];
        let timeout_ms = TIMEOUT.as_millis() as i32;
        let is_version_2 = client.is_version_2;
        let request = match client.producer {
            _ if client.pending.is_some() => return,
            // The second client rarely takes over, so that the first gets far.
            None if index == 1 && !choice.is_multiple_of(8) => return,
            None => Request::Init { timeout_ms, expected: None },
            expected if client.has_failed && choice.is_multiple_of(2) => {
                Request::Init { timeout_ms, expected }
            }
            Some(producer) if client.has_failed => Request::End { producer, is_commit: false, is_version_2 },
            Some(producer) if client.has_written && choice.is_multiple_of(2) => {
                Request::End { producer, is_commit: !choice.is_multiple_of(3), is_version_2 }
            }
            Some(producer) => {
                Request::Add { producer, partitions: vec![partition(choice as i32 % 3)], is_version_2 }
            }
        };

        // The first version cannot tell a late request from a new one.
        if is_version_2 && matches!(request, Request::End { .. }) {
            self.old_requests.push(request.clone());
        }
        client.pending = Some((self.rig.send(request.clone()), request));
    }

    fn receive(&mut self, index: usize, is_lost: bool) {
        let Some((slot, request)) = self.clients[index].pending.clone() else { return };
        let Some(response) = self.rig.replies[&slot] else { return };
        let client = &mut self.clients[index];
        let is_final = !matches!(
            response,
            Err(ErrorCode::ConcurrentTransactions
                | ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable)
        );
        if is_lost || !is_final {
            client.pending = Some((self.rig.send(request.clone()), request));
            return;
        }
        client.pending = None;

        let label = (index, client.number);
        match (request, response) {
            (Request::Add { producer, partitions, .. }, Ok(_)) => {
                let written = self.partitions.entry((partitions[0].clone(), producer.id)).or_default();
                assert!(
                    producer.epoch >= written.epoch,
                    "a partition is added before the markers of its epoch"
                );
                written.epoch = producer.epoch;
                written.open.insert(label);
                client.has_written = true;
            }
            (Request::Add { .. }, Err(_)) => client.has_failed = true,
            (request, response) => {
                client.producer = match response {
                    Ok(TxnReply::Owner(producer)) => Some(producer),
                    _ => None,
                };
                assert!(client.producer.is_none_or(|producer| producer.epoch <= LAST_EPOCH));
                client.number += 1;
                client.has_written = false;
                client.has_failed = false;
                match (request, response) {
                    (Request::End { is_commit, .. }, Ok(_)) => self.decided(label, is_commit),
                    (Request::End { is_commit: true, .. }, Err(_)) => {}
                    _ => self.decided(label, false),
                }
            }
        }
    }

    fn write_markers(&mut self, count: usize) {
        let Some((marker, partitions)) = self.rig.markers.clone() else { return };
        for to in partitions.iter().take(count) {
            self.old_markers.push((marker, to.clone()));
            self.deliver(marker, to.clone());
        }
        if count >= partitions.len() {
            self.rig.finish_markers();
        }
    }

    fn deliver(&mut self, marker: Marker, to: TopicPartition) {
        let written = self.partitions.entry((to, marker.producer_id)).or_default();
        let position = Some((marker.coordinator_epoch, marker.prepare_offset));
        if position > written.last_marker && marker.producer_epoch >= written.epoch {
            written.last_marker = position;
            written.epoch = marker.producer_epoch;
            let ended = std::mem::take(&mut written.open);
            assert!(ended.len() <= 1, "one marker ends {ended:?}");
            for label in ended {
                self.decided(label, marker.is_commit);
            }
        }
    }

    fn decided(&mut self, label: Label, is_commit: bool) {
        assert_eq!(*self.outcomes.entry(label).or_insert(is_commit), is_commit, "the outcomes of {label:?}");
    }

    /// Without further requests, each transaction ends and the id expires.
    fn drain(&mut self) {
        for _ in 0..6 {
            self.rig.write_all();
            self.write_markers(usize::MAX);
            self.rig.pass(EXPIRATION);
        }
        assert!(self.partitions.values().all(|written| written.open.is_empty()), "a transaction hangs");
        assert!(self.rig.replies.values().all(Option::is_some), "a request has no reply");
        let coordinator = &self.rig.coordinator;
        assert_eq!((coordinator.id_count(), coordinator.open_count(), coordinator.uncommitted()), (0, 0, 0));
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(400))]

    #[test]
    fn each_transaction_ends_everywhere_as_its_client_was_told(
        versions in any::<[bool; 2]>(),
        first_epoch in prop_oneof![Just(0), LAST_EPOCH.0 - 3..=LAST_EPOCH.0],
        steps in proptest::collection::vec((0..30_u8, 0..1000_usize), 0..400),
    ) {
        let mut world = World {
            rig: Rig::new(first_epoch),
            clients: versions.map(|is_version_2| Client { is_version_2, ..Client::default() }),
            partitions: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            old_markers: vec![],
            old_requests: vec![],
        };
        for (kind, choice) in steps {
            world.act(kind, choice);
        }
        world.drain();
    }
}
