//! What becomes of a replica whose disk is much slower than those of the others.

use super::*;

const FAST: Duration = Duration::from_millis(1);
const SLOW: Duration = Duration::from_millis(100);

/// Three connected replicas with a controller that grants each request. Node 1 leads at first.
pub(super) struct Replicas {
    pub nodes: Vec<Replica>,
    pub now: Instant,
    pub leader: i32,
    pub leader_epoch: i32,
    partition_epoch: i32,
    pub isr: Vec<i32>,
    /// The nodes that have reported a slow disk.
    reported: Vec<i32>,
    /// The node whose process has ended.
    dead: Option<i32>,
}

impl Replicas {
    pub fn new(settings: Settings) -> Self {
        let Node { now, .. } = Node::new(settings, 0);
        let log = OpenedLog { start: Offset(0), end: Offset(0), high_watermark: Offset(0), epochs: vec![] };
        let nodes = (1..=3).map(|id| Replica::new(NodeId(id), settings, log.clone())).collect();
        let isr = vec![1, 2, 3];
        let reported = vec![];
        let mut all = Replicas {
            nodes,
            now,
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            isr,
            reported,
            dead: None,
        };
        for (one, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
            all.step(one, Event::Connected { node: NodeId(other), broker_epoch: BrokerEpoch(7) });
        }
        all.publish();
        all
    }

    fn publish(&mut self) {
        self.partition_epoch += 1;
        let image =
            partition(Some(self.leader), self.leader_epoch, self.partition_epoch, &self.isr, &[1, 2, 3]);
        for node in 1..=3 {
            self.step(node, image.clone());
        }
    }

    pub fn step(&mut self, node: i32, event: Event) {
        if self.dead == Some(node) {
            return;
        }
        let mut actions = vec![];
        self.nodes[node as usize - 1].step(event, self.now, &mut actions);
        self.execute(node, actions);
    }

    fn execute(&mut self, node: i32, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { to, message } => {
                    let end = if let Body::Append(append) = &message.body { Some(append.end) } else { None };
                    self.step(to.0, Event::Received { from: NodeId(node), message });
                    let Some(end) = end else { continue };
                    if self.nodes[to.0 as usize - 1].is_writing() {
                        self.step(to.0, Event::Appended { end });
                    }
                }
                Action::AlterPartition { isr, .. } => {
                    self.isr = isr.iter().map(|(member, _)| member.0).collect();
                    self.publish();
                }
                Action::Resign { .. } | Action::ResignTo { .. } => {
                    self.isr.retain(|member| *member != node);
                    self.leader = self.isr[0];
                    self.leader_epoch += 1;
                    self.publish();
                }
                Action::ReportSlowDisk { .. } => self.reported.push(node),
                _ => {}
            }
        }
    }

    /// Appends one record after the other for `seconds` seconds. Each replica flushes each in its time.
    fn produce(&mut self, seconds: u64, times: [Duration; 3]) {
        let until = self.now + Duration::from_secs(seconds);
        while self.now < until {
            let began = self.now;
            let end = self.nodes[self.leader as usize - 1].bounds().end.plus(1);
            self.step(self.leader, Event::WriteStarted);
            self.step(self.leader, Event::Appended { end });
            for node in 1..=3 {
                self.step(node, Event::FlushStarted);
            }
            for (time, node) in times.into_iter().zip(1..).collect::<BTreeSet<_>>() {
                self.now = began + time;
                self.step(node, Event::Flushed { end });
            }
            self.wait(SLOW);
        }
    }

    pub fn wait(&mut self, time: Duration) {
        self.now += time;
        if self.nodes[self.leader as usize - 1].next_deadline().is_some_and(|at| at <= self.now) {
            self.step(self.leader, Event::Tick);
        }
    }
}

#[test]
fn a_slow_leader_resigns_and_returns_to_the_isr_only_after_a_healthy_while() {
    let mut all = Replicas::new(sync());
    all.produce(9, [SLOW, FAST, FAST]);
    assert_eq!((all.leader, &all.isr[..]), (1, &[1, 2, 3][..]));
    all.produce(2, [SLOW, FAST, FAST]);
    assert_eq!((all.leader, &all.isr[..]), (2, &[2, 3][..]));
    let changes = all.partition_epoch;
    all.produce(60, [SLOW, FAST, FAST]);
    all.produce(9, [FAST; 3]);
    assert_eq!((all.partition_epoch, &all.reported[..]), (changes, &[1][..]));
    all.produce(15, [FAST; 3]);
    assert_eq!(all.isr, [1, 2, 3]);
}

#[test]
fn a_slow_follower_holds_up_nothing_and_returns_on_an_idle_partition() {
    let mut all = Replicas::new(sync());
    all.produce(11, [FAST, FAST, SLOW]);
    assert_eq!((all.leader, &all.isr[..]), (1, &[1, 2][..]));
    let end = all.nodes[0].bounds().end.plus(1);
    all.step(1, Event::WriteStarted);
    all.step(1, Event::Appended { end });
    for node in 1..=3 {
        all.step(node, Event::FlushStarted);
        all.step(node, Event::Flushed { end });
        assert_eq!(all.nodes[0].bounds().high_watermark == end, node >= 2);
    }
    all.wait(Duration::from_secs(20));
    assert_eq!(all.isr, [1, 2, 3]);
}

#[test]
fn a_slow_replica_is_better_than_none() {
    let mut all = Replicas::new(sync());
    all.produce(11, [FAST, FAST, SLOW]);
    all.dead = Some(2);
    all.step(1, Event::Disconnected { node: NodeId(2) });
    assert_eq!(all.isr, [1, 2], "a connection may return at once");
    all.isr = vec![1];
    all.publish();
    assert_eq!(all.isr, [1, 3]);

    let mut all = Replicas::new(settings(FlushMode::Sync, 3));
    all.produce(30, [SLOW, FAST, FAST]);
    assert_eq!((all.partition_epoch, &all.reported[..]), (1, &[1][..]));
}

#[test]
fn a_disk_is_slow_only_beside_all_others_and_most_of_the_time() {
    let stays = |settings, rounds: &[[Duration; 3]]| {
        let mut all = Replicas::new(settings);
        for times in rounds.iter().cycle().take(30) {
            all.produce(1, *times);
        }
        all.partition_epoch == 1 && all.reported.is_empty()
    };
    assert!(stays(sync(), &[[SLOW, SLOW, FAST]]));
    assert!(stays(sync(), &[[SLOW, SLOW / 9, FAST]]));
    assert!(stays(sync(), &[[FAST * 19, FAST / 10, FAST / 10]]));
    assert!(stays(sync(), &[[SLOW, FAST, FAST], [FAST; 3]]));
    assert!(stays(Settings { slow_disk_factor: 0, ..sync() }, &[[SLOW, FAST, FAST]]));

    let mut mostly = [[SLOW, FAST, FAST]; 10];
    mostly[8] = [SLOW; 3];
    assert!(!stays(sync(), &mostly));
}

#[test]
fn a_disk_that_has_stalled_is_not_trusted_at_once() {
    let mut all = Replicas::new(sync());
    all.produce(1, [FAST, FAST, sync().write_time_max]);
    all.produce(15, [FAST; 3]);
    assert_eq!(all.isr, [1, 2]);
    all.produce(6, [FAST; 3]);
    assert_eq!(all.isr, [1, 2, 3]);
}

#[test]
fn disks_that_have_stalled_together_all_stay() {
    let mut all = Replicas::new(sync());
    let stall = sync().write_time_max;
    all.produce(1, [stall + SLOW * 9, stall, stall + SLOW * 3]);
    // The first that responded may have left, while the others seemed well.
    all.isr = vec![1, 2, 3];
    all.publish();
    let changes = all.partition_epoch;
    all.produce(30, [FAST; 3]);
    assert_eq!(all.partition_epoch, changes);
}

#[test]
fn rare_flushes_bring_no_verdict_by_chance_and_renew_one() {
    let mut all = Replicas::new(sync());
    for _ in 0..3 {
        all.produce(1, [FAST, FAST, SLOW]);
        all.wait(Duration::from_secs(11));
    }
    assert_eq!(all.partition_epoch, 1);
    all.produce(11, [FAST, FAST, SLOW]);
    all.produce(100, [FAST, FAST, SLOW * 80]);
    assert_eq!(all.partition_epoch, 2);
}

#[test]
fn slow_operations_between_rare_flushes_count_only_if_the_flushes_are_slow_too() {
    let leader_after = |before, after| {
        let mut all = Replicas::new(sync());
        all.produce(1, [FAST; 3]);
        all.produce(1, [before, FAST, FAST]);
        for _ in 0..3 {
            all.step(1, Event::OperationStarted);
            all.wait(sync().write_time_max / 2);
            all.step(1, Event::OperationEnded);
        }
        all.produce(1, [after, FAST, FAST]);
        all.leader
    };
    let second = Duration::from_secs(1);
    assert_eq!(leader_after(second, second), 2);
    assert_eq!(leader_after(FAST, second), 1);
    assert_eq!(leader_after(second, FAST), 1);
}

#[test]
fn without_syncs_the_time_of_writes_counts() {
    let mut all = Replicas::new(settings(FlushMode::Async, 1));
    all.produce(11, [SLOW, FAST, FAST]);
    while all.leader == 1 {
        let end = all.nodes[0].bounds().end.plus(1);
        assert!(end < Offset(200), "the leader stays");
        all.step(1, Event::WriteStarted);
        all.now += SLOW;
        all.step(1, Event::Appended { end });
    }
    assert!(all.nodes[0].bounds().end > Offset(150), "slow flushes have counted");
}
