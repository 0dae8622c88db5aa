//! Random histories of a replica against a model that compares everything.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Append(i64),
    Flush(i64),
    Await { acks: Acks, back: i64, length: i64, timeout_ms: u64 },
    Acked { node: i32, back: i64, stale: bool },
    Isr(BTreeSet<i32>),
    NewEpoch(Option<i32>),
    Configure(Settings),
    DeleteTo(i64),
    Pass(u64),
    Fail,
}

fn any_settings() -> impl Strategy<Value = Settings> {
    (prop_oneof![3 => Just(FlushMode::Sync), 1 => Just(FlushMode::Async)], 1..4_usize)
        .prop_map(|(flush_mode, min_insync_replicas)| settings(flush_mode, min_insync_replicas))
}

fn step() -> impl Strategy<Value = Step> {
    let acks = prop_oneof![Just(Acks::None), Just(Acks::Leader), Just(Acks::All), Just(Acks::All)];
    prop_oneof![
        6 => (1..5_i64).prop_map(Step::Append),
        6 => (0..4_i64).prop_map(Step::Flush),
        10 => (acks, 0..6_i64, 0..4_i64, 0..50_u64)
            .prop_map(|(acks, back, length, timeout_ms)| Step::Await { acks, back, length, timeout_ms }),
        8 => (2..4, 0..4_i64, prop::bool::weighted(0.1))
            .prop_map(|(node, back, stale)| Step::Acked { node, back, stale }),
        2 => prop::collection::btree_set(2..4, 0..3).prop_map(Step::Isr),
        1 => prop_oneof![3 => Just(Some(1)), 1 => Just(None), 1 => Just(Some(2))].prop_map(Step::NewEpoch),
        1 => any_settings().prop_map(Step::Configure),
        1 => (0..5_i64).prop_map(Step::DeleteTo),
        4 => (0..20_u64).prop_map(Step::Pass),
    ]
}

/// All that happened, and from it what may be answered.
struct Model {
    settings: Settings,
    leader: Option<i32>,
    epoch: i32,
    partition_epoch: i32,
    isr: BTreeSet<i32>,
    end: i64,
    flushed: i64,
    /// Of the followers, in this epoch.
    ends: BTreeMap<i32, i64>,
    high_watermark: i64,
    failed: bool,
    waiting: BTreeMap<u64, (Acks, i64, i64, Instant)>,
}

impl Model {
    fn durable(&self) -> i64 {
        if self.settings.flush_mode == FlushMode::Sync { self.flushed } else { self.end }
    }

    fn leads(&self) -> bool {
        self.leader == Some(1) && !self.failed
    }

    fn enough(&self) -> bool {
        self.isr.len() >= self.settings.min_insync_replicas.min(3)
    }

    fn advance(&mut self) {
        let of = |node: &i32| if *node == 1 { Some(self.durable()) } else { self.ends.get(node).copied() };
        let ends: Option<Vec<i64>> = self.isr.iter().map(of).collect();
        if let (true, true, Some(ends)) = (self.leads(), self.enough(), ends) {
            self.high_watermark = self.high_watermark.max(ends.into_iter().min().unwrap());
        }
    }

    fn assigned(&mut self) -> Event {
        self.partition_epoch += 1;
        let isr: Vec<_> = self.isr.iter().copied().collect();
        partition(self.leader, self.epoch, self.partition_epoch, &isr, &[1, 2, 3])
    }

    /// Checks a response, and that it is the slot's first.
    fn answered(&mut self, slot: u64, result: Result<Offset, ErrorCode>, now: Instant) {
        let (acks, first, last, deadline) = self.waiting.remove(&slot).expect("one answer for each slot");
        match result {
            Ok(base) => {
                assert_eq!(base, Offset(first));
                assert!(self.leads());
                match acks {
                    Acks::None => {}
                    Acks::Leader => assert!(last < self.durable(), "acks=1 before the records are durable"),
                    Acks::All => assert!(last < self.high_watermark, "acks=all before they are committed"),
                }
            }
            Err(ErrorCode::RequestTimedOut) => assert!(deadline <= now),
            Err(ErrorCode::NotEnoughReplicasAfterAppend) => assert!(acks == Acks::All && !self.enough()),
            Err(ErrorCode::KafkaStorageError) => assert!(self.failed),
            Err(code) => assert_eq!(code, ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Who should have been answered by now.
    fn overdue(&self, now: Instant, ticked: bool) -> Option<u64> {
        let passed = |(acks, _, last, deadline): &(Acks, i64, i64, Instant)| {
            let passed = match acks {
                Acks::None => true,
                Acks::Leader => *last < self.durable(),
                Acks::All => *last < self.high_watermark || !self.enough(),
            };
            passed || !self.leads() || (ticked && *deadline <= now)
        };
        self.waiting.iter().find(|(_, wait)| passed(wait)).map(|(slot, _)| *slot)
    }
}

/// A replica beside the model of it.
struct History {
    node: Node,
    model: Model,
    ticked: bool,
}

impl History {
    fn new(initial: Settings) -> History {
        let model = Model {
            settings: initial,
            leader: None,
            epoch: 0,
            partition_epoch: 0,
            isr: BTreeSet::from([1, 2, 3]),
            end: 0,
            flushed: 0,
            ends: BTreeMap::new(),
            high_watermark: 0,
            failed: false,
            waiting: BTreeMap::new(),
        };
        History { node: Node::new(initial, 0), model, ticked: false }
    }

    /// Applies a step to the replica and to the model.
    fn apply(&mut self, slot: u64, step: Step) -> Vec<Action> {
        let History { node, model, ticked } = self;
        match step {
            Step::Append(count) if model.leads() => {
                model.end += count;
                model.advance();
                node.append(model.end)
            }
            Step::Flush(back) => {
                let end = (model.end - back).max(0);
                model.flushed = model.flushed.max(end);
                model.advance();
                node.flush(end)
            }
            Step::Await { acks, back, length, timeout_ms } if model.end > 0 => {
                let last = (model.end - 1 - back).max(0);
                let first = (last - length).max(0);
                let deadline = node.now + Duration::from_millis(timeout_ms);
                model.waiting.insert(slot, (acks, first, last, deadline));
                let slot = Slot(slot);
                let first = Offset(first);
                let last = Offset(last);
                node.step(Event::Await { slot, acks, first, last, deadline })
            }
            Step::DeleteTo(back) => {
                let start = (model.high_watermark - back).max(0);
                node.step(Event::LogStartMoved { start: Offset(start) })
            }
            Step::Pass(ms) => {
                node.now += Duration::from_millis(ms);
                *ticked = true;
                model.advance();
                node.step(Event::Tick)
            }
            Step::Fail => {
                // A flush fails during a write, which succeeds.
                let writes = model.leads();
                if writes {
                    assert_eq!(node.step(Event::WriteStarted), []);
                }
                model.failed = true;
                let mut actions = node.step(Event::StorageFailed);
                if writes {
                    actions.extend(node.step(Event::Appended { end: Offset(model.end + 1) }));
                }
                actions
            }
            Step::Acked { node: from, back, stale } => {
                let end = (model.end - back).max(0);
                let epoch = if stale { model.epoch - 1 } else { model.epoch };
                if !stale && model.leads() {
                    let known = model.ends.entry(from).or_insert(end);
                    *known = end.max(*known);
                }
                model.advance();
                node.acked(from, epoch, end)
            }
            Step::Isr(followers) => {
                model.isr = followers;
                model.isr.insert(1);
                model.advance();
                node.step(model.assigned())
            }
            Step::NewEpoch(leader) => {
                model.epoch += 1;
                model.leader = leader;
                model.ends.clear();
                model.advance();
                node.step(model.assigned())
            }
            Step::Configure(settings) => {
                model.settings = settings;
                model.advance();
                node.step(Event::Configured(settings))
            }
            Step::Append(_) | Step::Await { .. } => vec![],
        }
    }

    /// Does a step, and compares everything.
    fn step(&mut self, slot: u64, step: Step) {
        let mut published = self.node.replica.bounds().high_watermark;
        self.ticked = false;
        let actions = self.apply(slot, step);
        let History { node, model, ticked } = self;
        for action in actions {
            match action {
                Action::AdvanceHighWatermark(to) => {
                    assert!(to > published, "the high watermark only rises");
                    published = to;
                }
                Action::Respond { slot, result } => model.answered(slot.0, result, node.now),
                Action::StartEpoch { epoch, start } => {
                    assert!(model.leads());
                    assert_eq!((epoch.0, start.0), (model.epoch, model.end));
                }
                Action::Resign { epoch, log } => {
                    assert!(log == LogStatus::Offline && model.failed && epoch.0 == model.epoch)
                }
                other => panic!("{other:?}"),
            }
        }

        let high_watermark = node.replica.bounds().high_watermark;
        // It may wait a moment for followers that are about to join the ISR.
        let joining = model.ends.iter().filter(|(node, _)| !model.isr.contains(node)).map(|(_, end)| *end);
        let least = joining.chain([model.high_watermark]).min().unwrap_or_default();
        assert!((least..=model.high_watermark).contains(&high_watermark.0));
        assert_eq!(published, high_watermark);
        model.high_watermark = high_watermark.0;
        assert_eq!(node.replica.waiting(), model.waiting.len());
        assert_eq!(model.overdue(node.now, *ticked), None, "someone waits for nothing");

        let next = node.replica.next_deadline();
        let deadlines = model.waiting.values().map(|(_, _, _, deadline)| *deadline);
        assert!(deadlines.min().is_none_or(|deadline| next <= Some(deadline) && next.is_some()));
        assert!(!*ticked || next.is_none_or(|next| next > node.now), "a tick does what was due");
    }
}

fn run(initial: Settings, steps: Vec<Step>) {
    let mut history = History::new(initial);
    let first = [Step::NewEpoch(Some(1)), Step::Isr(BTreeSet::from([2]))];
    for (slot, step) in (0..).zip(first.into_iter().chain(steps).chain([Step::Pass(1_000)])) {
        history.step(slot, step);
    }
    assert!(history.model.waiting.is_empty(), "every request is answered once its deadline has passed");
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn whatever_happens_each_request_is_answered_once_and_never_too_early(
        initial in any_settings(),
        steps in prop::collection::vec(step(), 0..150),
        fails_at in prop::option::weighted(0.2, 0..150_usize),
    ) {
        let mut steps = steps;
        if let Some(at) = fails_at {
            steps.insert(at.min(steps.len()), Step::Fail);
        }
        run(initial, steps);
    }
}
