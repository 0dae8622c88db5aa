//! Random runs of a mirror in which requests are held, while supervisors, leaders, topics and the mirror itself are replaced.
//!
//! A stale request writes nothing, and a current claim or promotion succeeds. No leader epoch falls, and a promotion raises it.

use std::collections::BTreeSet;

use norn_protocol::types::Offset;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::mirrors::{acl, compacted, creation, formed, mirror};
use super::*;
use crate::metadata::{Mirror, MirrorOptions, Topic};
use crate::mirror::epochs::EpochRaise;
use crate::mirror::topics::TopicChange;

const TOPICS: [&str; 2] = ["t", "tt"];

/// The purpose of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Claim,
    CopyAcl,
    Accept,
    Create,
    Grow,
    Configure,
    ReportProgress,
    /// The supervisor halts the topic.
    ReportLoss,
    /// A leader halts the topic.
    ReportDivergence,
    Raise(LeaderEpoch),
    Promote,
    Force,
}

#[derive(Clone, Debug)]
enum Op {
    Send {
        kind: Kind,
        topic: &'static str,
        is_held: bool,
    },
    Release(Index),
    Restart(i32),
    /// Makes broker 2 the supervisor, until broker 1 restarts.
    FenceFirstBroker,
    DeleteTopic(&'static str),
    Redefine,
    /// Promotes all topics, and replaces the mirror by another one with its name.
    RecreateMirror,
}

fn op() -> impl Strategy<Value = Op> {
    use Kind::*;
    let kind = prop_oneof![
        6 => select(vec![Claim, CopyAcl, Accept, Grow, Configure, ReportProgress]),
        1 => select(vec![ReportLoss, ReportDivergence]),
        6 => select(vec![Create, Create, Create, Promote, Promote, Force]),
        2 => (100..106).prop_map(|range| Raise(LeaderEpoch(range * 10_000_000))),
    ];
    let send = (kind, select(&TOPICS[..]), prop::bool::weighted(0.6));
    prop_oneof![
        24 => send.prop_map(|(kind, topic, is_held)| Op::Send { kind, topic, is_held }),
        10 => any::<Index>().prop_map(Op::Release),
        3 => (1..=2).prop_map(Op::Restart),
        1 => Just(Op::FenceFirstBroker),
        3 => select(&TOPICS[..]).prop_map(Op::DeleteTopic),
        1 => Just(Op::Redefine),
        1 => Just(Op::RecreateMirror),
    ]
}

/// A request, with the state that its sender knew.
struct Sent {
    kind: Kind,
    topic: &'static str,
    request: MirrorRequest,
    image: Image,
    supervisor: u32,
}

struct Run {
    cluster: Cluster,
    held: Vec<Sent>,
    /// Counts the supervisors of all mirrors. A new definition also starts a new supervisor.
    supervisor: u32,
    /// The topics that the current mirror has promoted.
    promoted: BTreeSet<&'static str>,
    /// Makes ids and values unique.
    counter: u8,
}

fn mirror_of(image: &Image) -> &Mirror {
    image.mirror(&mirror().name).expect("the mirror is recreated at once")
}

fn leader_epochs(topic: &Topic) -> Vec<LeaderEpoch> {
    topic.partitions().map(|(_, partition)| partition.leader_epoch).collect()
}

impl Run {
    fn new() -> Run {
        let mut cluster = formed();
        cluster.start(register(2, 2));
        assert_eq!(cluster.ask(creation(mirror())), Response::Done);
        let mut run = Run { cluster, held: vec![], supervisor: 0, promoted: BTreeSet::new(), counter: 10 };
        for topic in TOPICS {
            run.apply(Op::Send { kind: Kind::Create, topic, is_held: false });
        }
        run
    }

    fn apply(&mut self, op: Op) {
        self.counter += 1;
        let image = self.cluster.image().clone();
        match op {
            Op::Send { kind, topic, is_held } => {
                let Some(request) = self.request(kind, topic) else { return };
                let sent = Sent { kind, topic, request, image, supervisor: self.supervisor };
                if is_held { self.held.push(sent) } else { self.deliver(sent) }
            }
            Op::Release(index) if !self.held.is_empty() => {
                let sent = self.held.remove(index.index(self.held.len()));
                self.deliver(sent);
            }
            Op::Restart(node) => {
                self.cluster.start(register(node, self.counter.into()));
            }
            Op::FenceFirstBroker if image.mirror_supervisor() == Some(NodeId(1)) => self.cluster.fence(1),
            Op::DeleteTopic(name) => {
                let Some(topic) = image.topic_by_name(name) else { return };
                self.cluster.ask(Request::DeleteTopics { ids: vec![topic.id] });
            }
            Op::Redefine => {
                let options = MirrorOptions { rate: Some(u64::from(self.counter) << 20), ..mirror().options };
                let mirror = Box::new(Mirror { options, ..mirror() });
                self.change(MirrorRequest::Create { mirror, replace: true });
                self.supervisor += 1;
            }
            Op::RecreateMirror => {
                let topics = image.topics().map(|topic| promotion(topic)).collect();
                self.change(MirrorRequest::Force { topics });
                self.change(MirrorRequest::Delete { name: mirror().name });
                let mirror = Box::new(Mirror { id: Uuid::from_u128(self.counter.into()), ..mirror() });
                self.change(MirrorRequest::Create { mirror, replace: false });
                self.supervisor += 1;
                self.promoted.clear();
            }
            Op::Release(_) | Op::FenceFirstBroker => {}
        }
    }

    fn change(&mut self, request: MirrorRequest) {
        assert_eq!(self.cluster.ask(Request::ChangeMirrors(request)), Response::Done);
    }

    /// The request of a sender that knows the current image. `None` if the request needs a topic that is not mirrored.
    fn request(&self, kind: Kind, name: &str) -> Option<MirrorRequest> {
        let image = self.cluster.image();
        let Mirror { id: mirror, epoch, .. } = *mirror_of(image);
        let topic = image.topic_by_name(name).filter(|topic| topic.mirrored().is_some());
        let update = |change: TopicChange| MirrorStep::Updates(vec![change.into()]);
        let configs = compacted(self.counter.into());
        let at_ms = self.counter.into();
        let reason = "diverged".to_owned();
        let step = match kind {
            Kind::Claim => MirrorStep::Claim(image.mirror_supervisor()?),
            Kind::CopyAcl => MirrorStep::Acls { added: vec![acl(self.counter)], removed: vec![] },
            Kind::Create => {
                let id = id(self.counter.into());
                update(TopicChange::Create {
                    name: name.into(),
                    id,
                    source_id: id,
                    partitions: 1,
                    configs,
                    at_ms,
                })
            }
            Kind::Grow => update(TopicChange::Grow { id: topic?.id, total: topic?.partition_count() + 1 }),
            Kind::Configure => update(TopicChange::Configure { id: topic?.id, configs }),
            Kind::ReportProgress => {
                update(TopicChange::CaughtUp { id: topic?.id, at_ms, may_lack_tombstones: false })
            }
            Kind::ReportLoss => update(TopicChange::Halt { id: topic?.id, reason }),
            Kind::Raise(epoch) => MirrorStep::RaiseEpochs(vec![EpochRaise {
                topic: topic?.id,
                index: PartitionIndex(0),
                epoch,
            }]),
            Kind::Promote => MirrorStep::Promote(vec![promotion(topic?)]),
            Kind::ReportDivergence => return Some(MirrorRequest::Halt { topic: topic?.id, reason }),
            Kind::Force => return Some(MirrorRequest::Force { topics: vec![promotion(topic?)] }),
            Kind::Accept => {
                let change = NoteChange::Accept(vec![self.counter.to_string()]);
                return Some(MirrorRequest::Notes { mirror, change });
            }
        };
        Some(MirrorRequest::Supervised { mirror, epoch, step })
    }

    fn is_stale(&self, sent: &Sent) -> bool {
        if matches!(sent.request, MirrorRequest::Supervised { .. }) && sent.supervisor != self.supervisor {
            return true;
        }

        let image = self.cluster.image();
        let seen = sent.image.topic_by_name(sent.topic);
        let mirrored = seen.and_then(|seen| image.topic(seen.id)).filter(|topic| topic.mirrored().is_some());
        let copying = mirrored.filter(|topic| topic.origin().is_some_and(|origin| origin.is_copying()));
        match sent.kind {
            Kind::Claim => image.mirror_supervisor() != sent.image.mirror_supervisor(),
            Kind::CopyAcl => mirror_of(image).was_promoted,
            Kind::Accept => mirror_of(image).id != mirror_of(&sent.image).id,
            Kind::Create => self.promoted.contains(sent.topic),
            Kind::Grow
            | Kind::Configure
            | Kind::ReportProgress
            | Kind::ReportLoss
            | Kind::ReportDivergence => copying.is_none(),
            Kind::Raise(epoch) => mirrored.is_none_or(|topic| leader_epochs(topic)[0] >= epoch),
            // A new leader or partition may lack records that the supervisor has counted on.
            Kind::Promote => {
                copying.map(|topic| leader_epochs(topic)) != seen.map(|topic| leader_epochs(topic))
            }
            Kind::Force => mirrored.is_none(),
        }
    }

    fn deliver(&mut self, sent: Sent) {
        let is_stale = self.is_stale(&sent);
        let before = self.cluster.image().clone();
        let Sent { kind, topic, request, .. } = sent;
        let has_written = !self.cluster.ask_for(None, Request::ChangeMirrors(request)).batches.is_empty();
        if is_stale {
            return assert!(!has_written, "a stale request must write nothing: {kind:?} of {topic}");
        }

        let is_promotion = matches!(kind, Kind::Promote | Kind::Force);
        if is_promotion || kind == Kind::Claim {
            assert!(has_written, "a current request must succeed: {kind:?} of {topic}");
        }
        if is_promotion {
            self.promoted.insert(topic);
        } else if kind == Kind::Claim {
            self.supervisor += 1;
        }

        let Some(former) = before.topic_by_name(topic) else { return };
        let next = self.cluster.image().topic(former.id).expect("no request of a mirror deletes a topic");
        for (former, next) in leader_epochs(former).into_iter().zip(leader_epochs(next)) {
            assert!(next >= former, "a leader epoch must not fall");
            assert!(!is_promotion || next > former, "a promotion must fence the appends of the mirror");
        }
    }
}

fn promotion(topic: &Topic) -> Promotion {
    Promotion::of(topic, vec![Offset(9); topic.partitions().len()])
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn a_stale_request_of_a_mirror_writes_nothing(ops in prop::collection::vec(op(), 0..50)) {
        let mut run = Run::new();
        for op in ops {
            run.apply(op);
        }
        while let Some(sent) = run.held.pop() {
            run.deliver(sent);
        }
    }
}
