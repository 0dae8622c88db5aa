//! Random histories of a controller: requests while batches are in flight, retries, depositions.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::invariants::{check_image, check_leaders, check_step};
use super::model_of_names::Names;
use super::random_requests::{aim, any_request, fresh_ids};
use super::*;

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "most operations are requests")]
enum Op {
    /// A request, under a header of a broker if one is named, with what it names aimed at what is there.
    Ask { request: Request, sender: Option<i32>, aimed: bool },
    /// An earlier request once more, under the same header.
    Retry(prop::sample::Index),
    /// A copy of a registration that was committed arrives once more, after it was delayed on its way.
    Delayed(prop::sample::Index),
    /// The given number of the batches in flight are committed.
    Commit(usize),
    /// The controller is deposed; the given number of the batches in flight are committed nevertheless, all others dropped.
    Depose(usize),
    /// A broker is not heard for longer than its session's time-out.
    Silence(i32),
    /// The follower restarts from a snapshot.
    Restart,
}

fn any_op() -> impl Strategy<Value = Op> {
    let sender = prop_oneof![Just(None), (1..4_i32).prop_map(Some)];
    prop_oneof![
        10 => (any_request(), sender, prop::bool::weighted(0.9))
            .prop_map(|(request, sender, aimed)| Op::Ask { request, sender, aimed }),
        3 => any::<prop::sample::Index>().prop_map(Op::Retry),
        1 => any::<prop::sample::Index>().prop_map(Op::Delayed),
        6 => (0..4_usize).prop_map(Op::Commit),
        1 => (0..4_usize).prop_map(Op::Depose),
        1 => (1..4_i32).prop_map(Op::Silence),
        1 => Just(Op::Restart),
    ]
}

/// A batch on its way, and what the naive model holds once it is committed.
struct InFlight {
    batch: u64,
    entry: Bytes,
    names: Names,
}

/// A request without its response.
struct Pending {
    id: Option<RequestId>,
    /// How many batches of this term are to be committed before it may be answered.
    after: u64,
    /// It wrote something.
    wrote: bool,
    /// Which of its items succeed in the naive model.
    items: Option<Vec<bool>>,
}

struct World {
    cluster: Cluster,
    follower: State,
    in_flight: VecDeque<InFlight>,
    /// Batches of this term that were proposed, and that are committed.
    proposed: u64,
    committed: u64,
    pending: BTreeMap<CorrelationId, Pending>,
    /// The naive models of what is committed, and of what is in flight too.
    names: Names,
    speculative: Names,
    /// Requests under headers, for retries.
    sent: Vec<(RequestHeader, Request)>,
    /// Registrations as they were sent, by incarnation, and the incarnations whose registrations are committed.
    registrations: BTreeMap<Uuid, Registration>,
    registered: Vec<Uuid>,
    /// Committed outcomes.
    outcomes: BTreeMap<(i32, i64, u64), Response>,
    next_counter: u64,
    next_topic: u128,
}

impl World {
    fn new() -> World {
        let mut cluster = Cluster::with_brokers(3);
        cluster.ask(form(FeatureLevel::LOWEST_SERVED));
        let follower = State::restore(cluster.state.snapshot(64)).unwrap();
        let committed = cluster.controller.leadership.as_ref().unwrap().next_batch;
        World {
            proposed: committed,
            committed,
            in_flight: VecDeque::new(),
            pending: BTreeMap::new(),
            names: Names::default(),
            speculative: Names::default(),
            sent: vec![],
            registrations: BTreeMap::new(),
            registered: vec![],
            outcomes: BTreeMap::new(),
            next_counter: 0,
            next_topic: 100,
            cluster,
            follower,
        }
    }

    fn speculative(&self) -> &State {
        &self.cluster.controller.leadership.as_ref().unwrap().state
    }

    fn run(&mut self, op: Op) {
        match op {
            Op::Ask { mut request, sender, aimed } => {
                fresh_ids(&mut self.next_topic, &mut request);
                let image = self.speculative().image().clone();
                if aimed {
                    aim(&image, &mut request);
                }

                let header = sender.and_then(|node| {
                    self.next_counter += 1;
                    let epoch = image.broker(NodeId(node))?.epoch.0;
                    header(node, epoch, self.next_counter, 0)
                });
                // A process that registers again reads the metadata anew: that is another request.
                if !matches!(request, Request::RegisterBroker(_))
                    && let Some(header) = header
                {
                    self.sent.push((header, request.clone()));
                }
                self.ask(header, request);
            }
            Op::Retry(_) if self.sent.is_empty() => {}
            Op::Retry(index) => {
                let (header, request) = self.sent[index.index(self.sent.len())].clone();
                self.ask(Some(header), request);
            }
            Op::Delayed(_) if self.registered.is_empty() => {}
            Op::Delayed(index) => {
                let incarnation = self.registered[index.index(self.registered.len())];
                self.delayed(self.registrations[&incarnation].clone());
            }
            Op::Commit(count) => {
                for _ in 0..count {
                    self.commit();
                }
            }
            Op::Depose(count) => self.depose(count),
            Op::Silence(node) => {
                let actions = self.cluster.silence(node);
                assert!(actions.into_iter().all(|action| self.proposed(action).is_none()), "nobody asked");
            }
            Op::Restart => self.follower = State::restore(self.follower.snapshot(200)).unwrap(),
        }
    }

    /// What has taken effect does so once, and never in place of a newer registration.
    fn delayed(&mut self, registration: Registration) {
        let actions = self.cluster.submit(None, Request::RegisterBroker(registration));
        let pending = Pending { id: None, after: self.proposed, wrote: false, items: None };
        self.pending.insert(CorrelationId(self.cluster.request_count), pending);
        for action in actions {
            assert!(
                matches!(action, Action::Respond { .. }),
                "a delayed registration changes nothing: {action:?}"
            );
            self.answered(action);
        }
    }

    fn ask(&mut self, header: Option<RequestHeader>, request: Request) {
        let request = self.cluster.as_sent(request);
        if let Request::RegisterBroker(registration) = &request {
            self.registrations.insert(registration.incarnation, registration.clone());
        }

        let before = self.speculative().clone();
        let actions = self.cluster.request(header, request.clone());
        let correlation_id = CorrelationId(self.cluster.request_count);
        // Registrations are not kept in the window of the incarnation that they end.
        let header = if matches!(request, Request::RegisterBroker(_)) { None } else { header };
        let wrote = actions.iter().any(|action| matches!(action, Action::Propose { .. }));
        let known = header.is_some_and(|header| self.is_known(&before, &header));
        assert!(!(known && wrote), "what is known is not carried out again");

        let items = if known { None } else { self.speculative.ask(before.image(), &request) };
        assert!(wrote || *self.speculative() == before, "what changes is written");
        let mut answered = vec![];
        answered.extend(actions.into_iter().filter_map(|action| self.proposed(action)));
        let id = header.map(|header| header.id);
        self.pending.insert(correlation_id, Pending { id, after: self.proposed, wrote, items });
        for action in answered {
            self.answered(action);
        }
    }

    /// Takes a batch in flight; gives an action that is none.
    fn proposed(&mut self, action: Action) -> Option<Action> {
        let Action::Propose { term, batch, entry } = action else { return Some(action) };
        assert_eq!((term, batch), (self.cluster.term, self.proposed));
        self.proposed += 1;
        self.in_flight.push_back(InFlight { batch, entry, names: self.speculative.clone() });
        None
    }

    /// Whether a request is not to be executed: it was, or its sender is another incarnation.
    fn is_known(&self, speculative: &State, header: &RequestHeader) -> bool {
        let RequestId { node, broker_epoch, counter } = header.id;
        let live = speculative.image().broker(node).is_some_and(|broker| broker.epoch == broker_epoch);
        let window = speculative.window(node, broker_epoch);
        !live || window.is_some_and(|window| !matches!(window.known(counter), Known::New))
    }

    /// Takes a response: not too early, one for each request, and the first outcome for a retry.
    fn answered(&mut self, action: Action) {
        let Action::Respond { correlation_id, response, confirm } = action else { panic!("{action:?}") };
        let Pending { id, after, wrote, items } =
            self.pending.remove(&correlation_id).expect("one answer for each request");
        assert!(after <= self.committed, "an answer follows all that it was decided on");
        assert_eq!(confirm, !wrote, "an answer that wrote nothing needs the lead confirmed");
        assert!(!(wrote && matches!(response, Response::Failed(_))), "a request that fails writes nothing");

        let succeeded = match &response {
            Response::Topics(topics) => Some(topics.iter().map(Result::is_ok).collect()),
            Response::Items(items) => Some(items.iter().map(Result::is_ok).collect()),
            _ => None,
        };
        if let Some(items) = items {
            assert_eq!(succeeded, Some(items), "as the naive model says");
        }

        let Some(RequestId { node, broker_epoch, counter }) = id else { return };
        let live = self.cluster.image().broker(node).is_some_and(|broker| broker.epoch == broker_epoch);
        match self.outcomes.get(&(node.0, broker_epoch.0, counter)) {
            Some(first) if live => assert_eq!(&response, first, "the first outcome"),
            Some(_) => {}
            None => assert!(!wrote, "what wrote has an outcome"),
        }
    }

    /// Applies the oldest batch in flight on all nodes.
    fn apply_oldest(&mut self) -> Option<u64> {
        let InFlight { batch, entry, names } = self.in_flight.pop_front()?;
        let before = self.cluster.image().clone();
        let decoded = self.cluster.commit(&entry);
        self.follower.apply(self.cluster.index, &decoded).unwrap();
        assert_eq!(self.follower, self.cluster.state);
        check_image(self.cluster.image());
        check_step(&before, self.cluster.image());
        self.names = names;
        assert_eq!(Names::new(self.cluster.image()), self.names);
        for record in decoded.records {
            if let Record::RegisterBroker(broker) = &record {
                self.registered.push(broker.incarnation);
            }
            if let Record::RequestOutcome {
                request: RequestId { node, broker_epoch, counter },
                response,
                ..
            } = record
            {
                let outcome = Response::decode(&response);
                let twice = self.outcomes.insert((node.0, broker_epoch.0, counter), outcome);
                assert_eq!(twice, None, "a request takes effect once");
            }
        }
        Some(batch)
    }

    fn commit(&mut self) {
        let Some(batch) = self.apply_oldest() else { return };
        self.committed += 1;
        let actions = self.cluster.step(Event::Committed { batch });
        for action in actions {
            self.answered(action);
        }
    }

    fn depose(&mut self, committed: usize) {
        for action in self.cluster.step(Event::Deposed) {
            let Action::NotController { correlation_id } = action else { panic!("{action:?}") };
            assert!(self.pending.remove(&correlation_id).is_some(), "one answer for each request");
        }
        assert!(self.pending.is_empty(), "everything pending is answered");
        for _ in 0..committed {
            let _ = self.apply_oldest();
        }
        self.in_flight.clear();
        self.speculative = self.names.clone();
        self.proposed = 0;
        self.committed = 0;
        self.cluster.elect();
    }

    /// Everything in flight is committed: then the speculative state is the committed one.
    fn finish(&mut self) {
        while !self.in_flight.is_empty() {
            self.commit();
        }
        assert!(self.pending.is_empty(), "each request is answered");
        assert_eq!(self.cluster.controller.in_flight(), 0);
        let mut speculative = self.speculative().clone();
        if speculative.image().applied() < self.cluster.index {
            speculative.apply(self.cluster.index, &Batch::default()).unwrap();
        }
        assert_eq!(speculative, self.cluster.state);
        assert_eq!(self.speculative, self.names);
        check_leaders(self.cluster.image());
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]
    #[test]
    fn whatever_is_requested_and_lost_all_nodes_agree_and_each_request_takes_effect_once(
        ops in prop::collection::vec(any_op(), 0..80),
    ) {
        let mut world = World::new();
        for op in ops {
            world.run(op);
        }
        world.finish();
    }
}
