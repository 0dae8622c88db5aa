//! A group of the operator, and the requests with which its one member joins and leaves.
//!
//! A client's group may be empty by the time a request arrives. Changes that an active group must reject are therefore sent to
//! this group.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::*;
use norn_clients::client::{group_id, topic_name};
use norn_clients::workload::requests::subscription;
use norn_core::group::{GroupType, partition_for};
use norn_env::sim::world;

use super::draw::{OFFSETS_TOPIC, SHARES_TOPIC};
use super::{Api, Case, Draw, Needs, defects, text};
use crate::world::BrokerHost;

/// The topic of the member and of the offsets.
pub const TOPIC: &str = "t0";
pub const PROTOCOL: &str = "range";
const MEMBER: &str = "op-member";
const CLASSIC_SESSION_MS: i32 = 6_000;
/// The epochs with which a member joins and leaves.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

/// The state of a round's group, as implied by the responses so far.
#[derive(Clone)]
pub struct OwnGroup {
    pub id: String,
    pub kind: GroupType,
    pub member: Option<String>,
    pub had_member: bool,
    generation: i32,
    /// Whether any request may have created the group. Without members and offsets it may vanish at any time.
    pub was_used: bool,
    /// The offsets by partition.
    pub offsets: BTreeMap<i32, i64>,
    /// The member sends no heartbeats, and its session lasts at least until this time.
    lasts_until: Duration,
}

impl OwnGroup {
    /// Draws a group of a type that the world's clients use too. `None` if a topic is missing, or may be deleted.
    pub fn plan(id: String, draw: &Draw, host: &BrokerHost) -> Option<Self> {
        draw.image.topic_by_name(OFFSETS_TOPIC)?;
        draw.image.topic_by_name(TOPIC)?;
        if draw.setup.recreated.iter().any(|name| name == TOPIC) {
            return None;
        }

        let session = |name: &str| Duration::from_millis(host.smallest_setting(name, 45_000));
        let mut kinds = vec![(GroupType::Classic, Duration::from_millis(CLASSIC_SESSION_MS as u64))];
        if draw.setup.has_consumer_groups {
            kinds.extend([(GroupType::Consumer, session("group.consumer.session.timeout.ms")); 3]);
        }
        if draw.image.topic_by_name(SHARES_TOPIC).is_some() {
            kinds.extend([(GroupType::Share, session("group.share.session.timeout.ms")); 3]);
        }
        let (kind, session) = draw.one(&kinds);
        let lasts_until = world().elapsed() + session;
        Some(Self {
            id,
            kind,
            member: None,
            had_member: false,
            generation: -1,
            was_used: false,
            offsets: BTreeMap::new(),
            lasts_until,
        })
    }

    pub fn may_have_expired(&self, now: Duration) -> bool {
        self.member.is_some() && now >= self.lasts_until
    }

    pub fn group_id(&self) -> GroupId {
        group_id(&self.id)
    }

    /// The round's group, if it has one of these types. The request then goes to its coordinator.
    pub fn aimed_at(draw: &mut Draw, kinds: &[GroupType]) -> Option<Self> {
        let group = draw.notes.group.clone().filter(|group| kinds.contains(&group.kind))?;
        let index = partition_for(&group.id, draw.partition_count(OFFSETS_TOPIC).max(1));
        draw.aim_at(OFFSETS_TOPIC, index.0);
        Some(group)
    }

    /// Returns the group of a case. A fault may remove the group's member or records, so during a fault any response is
    /// tolerated.
    pub fn for_case(case: &mut Case) -> &mut Self {
        case.is_tolerable = true;
        case.notes.group.as_mut().expect("the request was drawn for a group")
    }
}

/// Records the group's member after a response. Other checks cover membership, so an error only ends the round.
fn note_member(case: &mut Case, code: i16, member: Option<&str>) {
    case.is_uncertain |= code != 0;
    let group = OwnGroup::for_case(case);
    group.member = member.map(str::to_owned);
    group.had_member = true;
    group.was_used = true;
}

impl Api for JoinGroupRequest {
    const NEEDS: Needs = Needs::Rebalance;
    const VERSION_MAX: i16 = 3;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Classic])?;
        let protocol =
            JoinGroupRequestProtocol::default().with_name(text(PROTOCOL)).with_metadata(subscription(TOPIC));
        let request = Self::default()
            .with_group_id(group.group_id())
            .with_session_timeout_ms(CLASSIC_SESSION_MS)
            .with_rebalance_timeout_ms(if draw.version == 0 { -1 } else { CLASSIC_SESSION_MS })
            .with_protocol_type(text("consumer"));
        Some(request.with_protocols(vec![protocol]))
    }

    fn check(&self, response: &JoinGroupResponse, case: &mut Case) {
        note_member(case, response.error_code, Some(response.member_id.as_str()));
        OwnGroup::for_case(case).generation = response.generation_id;
    }
}

impl Api for SyncGroupRequest {
    const VERSION_MAX: i16 = 3;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Classic])?;
        let request = Self::default().with_group_id(group.group_id()).with_generation_id(group.generation);
        Some(request.with_member_id(text(&group.member?)))
    }

    fn check(&self, response: &SyncGroupResponse, case: &mut Case) {
        note_member(case, response.error_code, Some(self.member_id.as_str()));
    }
}

impl Api for LeaveGroupRequest {
    const VERSION_MAX: i16 = 2;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Classic])?;
        Some(Self::default().with_group_id(group.group_id()).with_member_id(text(&group.member?)))
    }

    fn check(&self, response: &LeaveGroupResponse, case: &mut Case) {
        note_member(case, response.error_code, None);
    }
}

impl Api for ConsumerGroupHeartbeatRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        if draw.notes.group.is_none() {
            return defects::consumer_heartbeat(draw);
        }
        let group = OwnGroup::aimed_at(draw, &[GroupType::Consumer])?;
        let request = Self::default().with_group_id(group.group_id()).with_member_id(text(MEMBER));
        if group.member.is_some() {
            return Some(request.with_member_epoch(LEAVE));
        }
        let request = request.with_member_epoch(JOIN).with_rebalance_timeout_ms(CLASSIC_SESSION_MS);
        Some(
            request
                .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
                .with_topic_partitions(Some(vec![])),
        )
    }

    fn check(&self, response: &ConsumerGroupHeartbeatResponse, case: &mut Case) {
        if case.notes.group.is_none() {
            return defects::check(case, response.error_code);
        }
        note_member(case, response.error_code, (self.member_epoch == JOIN).then_some(MEMBER));
    }
}

impl Api for ShareGroupHeartbeatRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        if draw.notes.group.is_none() {
            return defects::share_heartbeat(draw);
        }
        let group = OwnGroup::aimed_at(draw, &[GroupType::Share])?;
        let request = Self::default().with_group_id(group.group_id()).with_member_id(text(MEMBER));
        if group.member.is_some() {
            return Some(request.with_member_epoch(LEAVE));
        }
        Some(request.with_member_epoch(JOIN).with_subscribed_topic_names(Some(vec![topic_name(TOPIC)])))
    }

    fn check(&self, response: &ShareGroupHeartbeatResponse, case: &mut Case) {
        if case.notes.group.is_none() {
            return defects::check(case, response.error_code);
        }
        note_member(case, response.error_code, (self.member_epoch == JOIN).then_some(MEMBER));
    }
}
