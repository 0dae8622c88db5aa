//! A group coordinator with its log, its topics, and a share coordinator whose appends are committed at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use crate::Millis;
use crate::group::share::*;
use crate::group::{
    Action, AppendToken, Coordinator, Event, GroupConfig, HeartbeatReply, Job, JobId, Loader, Record,
    Refusal, Response, Slot, TopicChanges, Topics,
};
use crate::share_state::{self, Fence, Outcome, Request, ShareKey};

pub const GROUP: &str = "g";

#[derive(Default)]
pub struct Cluster(pub BTreeMap<Arc<str>, (TopicId, u32)>);

impl Topics for Cluster {
    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.0.get(name).map(|topic| topic.0)
    }

    fn partitions_of(&self, name: &str) -> Option<(TopicId, u32)> {
        self.0.get(name).copied()
    }

    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.0.iter().find(|(_, topic)| topic.0 == id).map(|(name, _)| name.clone())
    }
}

struct Call {
    job: JobId,
    fence: Fence,
    changes: Vec<(PartitionId, StateChange)>,
}

pub struct Rig {
    pub core: Coordinator,
    states: share_state::Coordinator,
    pub topics: Cluster,
    pub replies: BTreeMap<Slot, Response>,
    calls: VecDeque<Call>,
    /// The newest value of each key, as compaction leaves it.
    pub log: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    appends: VecDeque<(AppendToken, Vec<Record>)>,
    jobs: VecDeque<Job>,
    now: Instant,
    /// Numbers slots, topics and commits.
    counter: u64,
    last_commit: Offset,
}

impl Rig {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    pub fn new() -> Rig {
        let now = Instant::now();
        Rig {
            core: Loader::new(config()).finish_loading(now, Millis(0)),
            states: share_state::Loader::default().finish_loading(now),
            topics: Cluster::default(),
            replies: BTreeMap::new(),
            calls: VecDeque::new(),
            log: BTreeMap::new(),
            appends: VecDeque::new(),
            jobs: VecDeque::new(),
            now,
            counter: 0,
            last_commit: Offset::NONE,
        }
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn step(&mut self, event: Event) {
        let mut actions = vec![];
        self.core.step(event, self.now, Millis(0), &self.topics, &mut actions);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Reply { slot, response } => assert!(self.replies.insert(slot, response).is_none()),
                Action::Append { token, records, .. } => self.appends.push_back((token, records)),
                Action::Run(job) => self.jobs.push_back(job),
                Action::Share(ShareAction::ChangeStates { job, changes, .. }) => {
                    let fence = Fence { log: TopicId::NONE, epoch: LeaderEpoch(0), offset: self.last_commit };
                    self.calls.push_back(Call { job, fence, changes });
                }
                Action::Share(ShareAction::ReportOverflow { .. }) | Action::Note { .. } => {}
            }
        }
    }

    pub fn submit(&mut self, event: impl FnOnce(Slot) -> Event) -> Slot {
        let slot = Slot(self.next_number());
        self.step(event(slot));
        slot
    }

    pub fn ask(&mut self, event: impl FnOnce(Slot) -> Event) -> Response {
        let slot = self.submit(event);
        self.complete();
        self.replies.remove(&slot).expect("a reply")
    }

    pub fn beat(
        &mut self,
        member: &str,
        epoch: i32,
        topics: Option<&[&str]>,
    ) -> Result<HeartbeatReply, Refusal> {
        match self.ask(heartbeat(member, epoch, topics)) {
            Response::Share(ShareResponse::Heartbeat(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a topic, or gives it more partitions. 0 deletes it.
    pub fn set_topic(&mut self, name: &str, count: u32) -> TopicId {
        let new = (TopicId(Uuid::from_u128(self.next_number().into())), count);
        let (id, before) = self.topics.0.remove(name).unwrap_or(new);
        if count > 0 {
            self.topics.0.insert(name.into(), (id, count.max(before)));
        }
        self.step(Event::TopicsChanged(TopicChanges { names: vec![name.into()], ..TopicChanges::default() }));
        id
    }

    fn store(&mut self, records: &[Record]) {
        self.last_commit = Offset(self.next_number() as i64);
        for (key, value) in records.iter().map(Record::encode) {
            self.log.insert(key.to_vec(), value.map(|value| value.to_vec()));
        }
    }

    pub fn end_append(&mut self, result: Result<(), ErrorCode>) {
        let Some((token, records)) = self.appends.pop_front() else { return };
        if result.is_ok() {
            self.store(&records);
        }
        self.step(Event::Appended { token, result });
    }

    pub fn run_job(&mut self) {
        let Some(job) = self.jobs.pop_front() else { return };
        self.step(job.run(&self.topics));
    }

    pub fn ask_states(&mut self, key: PartitionId, request: Request) -> Outcome {
        let requests = vec![(ShareKey::new(GROUP.into(), key), request)];
        let mut event = share_state::Event::Requests { slot: Slot(0), requests };
        loop {
            let mut actions = vec![];
            self.states.step(event, (self.now, Millis(0)), &|_| true, &mut actions);
            event = match actions.remove(0) {
                share_state::Action::Append { token, .. } => {
                    share_state::Event::Appended { token, result: Ok(()) }
                }
                share_state::Action::Reply { response, .. } => return response.unwrap().remove(0),
                other => panic!("{other:?}"),
            };
        }
    }

    /// `None` without a state.
    pub fn start_offset(&mut self, topic_id: TopicId, partition: i32) -> Option<i64> {
        let id = PartitionId::new(topic_id, PartitionIndex(partition));
        let snapshot = self.ask_states(id, Request::Read).ok()??;
        Some(snapshot.progress.start_offset.unwrap_or(Offset::NONE).0)
    }

    /// Passes the first `arriving` changes of a call to the share coordinator.
    fn deliver(&mut self, call: &Call, arriving: usize) -> Failures {
        let fence = call.fence;
        let mut failures = Failures::new();
        for (at, (key, change)) in call.changes.iter().enumerate() {
            let request = match *change {
                StateChange::Ensure(start_offset) => Request::Ensure { fence, start_offset },
                StateChange::Reset(start_offset) => Request::Initialize { fence, start_offset },
                StateChange::Delete => Request::Delete { fence },
            };
            if at >= arriving || self.ask_states(*key, request).is_err() {
                failures.insert(*key, ErrorCode::CoordinatorNotAvailable);
            }
        }
        failures
    }

    pub fn end_call(&mut self, arriving: usize) {
        let Some(call) = self.calls.pop_front() else { return };
        let failures = self.deliver(&call, arriving);
        self.step(Event::Share(ShareEvent::StatesChanged { group: GROUP.into(), job: call.job, failures }));
    }

    pub fn pass(&mut self, time: Duration) {
        self.now += time;
        while self.core.next_deadline().is_some_and(|at| at <= self.now) {
            self.step(Event::DeadlineReached);
        }
    }

    /// Lets all that is under way succeed.
    pub fn complete(&mut self) {
        self.pass(Duration::ZERO);
        while !(self.appends.is_empty() && self.jobs.is_empty() && self.calls.is_empty()) {
            self.end_append(Ok(()));
            self.run_job();
            self.end_call(usize::MAX);
        }
    }

    /// With `keeps`, the appends in flight are in the log of the next coordinator.
    pub fn fail_over(&mut self, keeps: bool) {
        let in_flight = std::mem::take(&mut self.appends);
        if keeps {
            for (_, records) in in_flight {
                self.store(&records);
            }
        }
        self.jobs.clear();
        self.calls.clear();
        let mut loader = Loader::new(config());
        let mut actions = vec![];
        for (key, value) in &self.log {
            loader.apply_record(key, value.as_deref()).unwrap();
        }
        std::mem::replace(&mut self.core, loader.finish_loading(self.now, Millis(0))).unload(&mut actions);
        self.perform(actions);
    }
}

fn config() -> GroupConfig {
    GroupConfig { share: ShareConfig { members_max: 3, ..ShareConfig::default() }, ..GroupConfig::default() }
}

pub fn heartbeat(
    member: &str,
    member_epoch: i32,
    topics: Option<&[&str]>,
) -> impl FnOnce(Slot) -> Event + use<> {
    let request = Box::new(ShareHeartbeat {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch,
        rack_id: None,
        client_id: "client".into(),
        client_host: "/host".into(),
        topic_names: topics.map(|names| names.iter().map(|name| Arc::from(*name)).collect()),
    });
    move |slot| Event::Share(ShareEvent::Heartbeat { slot, request })
}

pub fn alter(topic_id: TopicId, partition: i32, offset: i64) -> impl FnOnce(Slot) -> Event {
    let offsets = [(PartitionId::new(topic_id, PartitionIndex(partition)), Some(Offset(offset)))].into();
    move |slot| Event::Share(ShareEvent::AlterOffsets { slot, group: GROUP.into(), offsets })
}

pub fn delete_offsets(topic_id: TopicId) -> impl FnOnce(Slot) -> Event {
    move |slot| {
        Event::Share(ShareEvent::DeleteOffsets { slot, group: GROUP.into(), topics: [topic_id].into() })
    }
}

pub fn delete_group(slot: Slot) -> Event {
    Event::DeleteGroup { slot, group_id: GROUP.into() }
}

pub fn done() -> Response {
    Response::Share(ShareResponse::Offsets(Ok(Failures::new())))
}
