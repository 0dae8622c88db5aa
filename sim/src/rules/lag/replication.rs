//! Finds the due replication work: of followers, reassignments, elections and mirrors.

use norn_core::metadata::MoveWait;
use norn_core::throttle::{FOLLOWER_RATE, LEADER_RATE, MOVE_RATE};
use norn_env::sim::world;
use norn_protocol::types::PartitionId;

use super::history::Lag;
use super::scan::{ClusterScan, Replica};
use super::tiers::Tiers;
use crate::world::{BrokerHost, FaultLog, FaultPeriod};

/// A follower that lacks at most this number of committed records has no backlog to copy before it joins the ISR.
const CLOSE_RECORDS: i64 = 50;

/// Adds the due work of one partition. The leader is among the `replicas`.
pub fn look(
    scan: &ClusterScan<'_>,
    tiers: &Tiers,
    leader: &Replica<'_>,
    replicas: &[Replica<'_>],
    lags: &mut Vec<Lag>,
) {
    for follower in replicas.iter().filter(|replica| replica.host.index != leader.host.index) {
        look_at_follower(scan, leader, follower, lags);
    }

    let Replica { partition, progress, .. } = *leader;
    let min_isr = || scan.image.min_insync_replicas_of(leader.topic.id);
    let is_writable = || partition.isr.len() == partition.replicas.len() && partition.isr.len() >= min_isr();
    if progress.high_watermark < progress.log.end && is_writable() {
        lags.extend(leader.work("commits").must_reach(progress.high_watermark.0, progress.log.end.0));
    }
    if leader.topic.mirrored().is_some() && is_writable() {
        lags.extend(mirror_lag(scan, tiers, leader));
    }

    let state = i64::from(partition.partition_epoch.0);
    if partition.reassignment.is_some() {
        if matches!(scan.image.move_wait(partition, min_isr()), Some(MoveWait::Handover)) {
            lags.push(leader.work("completion of moves").must_leave(state));
        }
    } else if is_election_due(scan, leader) {
        lags.push(leader.work("preferred elections").must_leave(state));
    }
}

fn look_at_follower(
    scan: &ClusterScan<'_>,
    leader: &Replica<'_>,
    follower: &Replica<'_>,
    lags: &mut Vec<Lag>,
) {
    let partition = leader.partition;
    let own = follower.progress;
    let wanted = leader.progress;
    let node = follower.host.node();
    if partition.isr.contains(&node) {
        lags.extend(
            follower
                .work("follower high watermarks")
                .must_reach(own.high_watermark.0, wanted.high_watermark.0),
        );
        lags.extend(follower.work("follower log starts").must_reach(own.log.start.0, wanted.log.start.0));
    } else {
        let has_rate =
            |name: &&str| scan.setting(leader.host, name).or(scan.setting(follower.host, name)).is_some();
        let is_throttled = [LEADER_RATE, FOLLOWER_RATE, MOVE_RATE].iter().any(has_rate);
        if is_throttled || !scan.image.is_eligible(partition, node) {
            return;
        }
        let is_close = own.log.end.0 + CLOSE_RECORDS >= wanted.high_watermark.0;
        if is_close && !may_count_as_slow(follower.host, scan.log) {
            lags.push(follower.work("return to the ISR").must_leave(i64::from(partition.partition_epoch.0)));
        }
    }
    lags.extend(follower.work("replication").must_approach(own.log.end.0, wanted.log.end.0));
}

/// Returns whether leaders may keep the replicas of this node out of their ISRs because of its disks.
fn may_count_as_slow(host: &BrokerHost, log: &FaultLog) -> bool {
    if host.spec.disk.is_hard_disk() {
        return true;
    }

    let timeout = host.stall_timeout();
    let now = world().elapsed();
    let from = now.saturating_sub(host.slow_for());
    let is_cause = |period: &FaultPeriod| {
        // An operation's own latency adds to the fault, so a fault that is shorter than the timeout can be enough.
        let is_long = period.span.end().saturating_sub(*period.span.start()) >= timeout / 2;
        period.fault.kind().delays_disk() && is_long && period.fault.broker() == Some(host.index)
    };
    log.periods.iter().filter(|period| period.meets(from, now)).any(is_cause)
}

fn is_election_due(scan: &ClusterScan<'_>, leader: &Replica<'_>) -> bool {
    let partition = leader.partition;
    let preferred = partition.replicas[0];
    let mut controllers = scan.hosts.iter().filter(|host| host.is_controller());
    preferred != leader.host.node()
        && partition.isr.contains(&preferred)
        && scan.image.is_eligible(partition, preferred)
        && !scan.image.is_worse_leader(leader.topic.id, preferred, leader.host.node())
        && controllers.any(|host| host.setting("auto.leader.rebalance.enable").as_deref() != Some("false"))
}

/// Returns how far the mirrored partition lags behind its source.
fn mirror_lag(scan: &ClusterScan<'_>, tiers: &Tiers, copy: &Replica<'_>) -> Option<Lag> {
    let origin = copy.topic.mirrored().filter(|origin| origin.is_copying())?;
    let index = copy.id.index;
    let source = scan.log.source.as_ref()?.lock();
    let image = source.newest.image();
    let original = image.topic(origin.source_id)?;
    // A mirror waits at corrupt records, and while it suspects that its source has diverged.
    if source.has_flipped(&original.name, index.0)
        || source.may_have_lost(&original.name, None, !source.is_async_by_default)
    {
        return None;
    }

    let counts = [copy.topic.partition_count(), original.partition_count()].map(i64::from);
    if index.0 == 0 && counts[0] < counts[1] {
        return copy.work("mirrored partitions").must_reach(counts[0], counts[1]);
    }

    let node = original.partition(index)?.leader?;
    let key = *source.host_keys.get(node.0 as usize - 1)?;
    let theirs = scan.replicas.get(&(key, PartitionId::new(original.id, index)))?;
    let ours = copy.progress;
    // A busy source is ahead in most samples, which must not hide a log start offset that stays behind.
    let start = theirs.log.start.min(ours.high_watermark);
    let trim = copy.work("mirrored log starts").must_reach(ours.log.start.0, start.0);
    // A leader trims a tiered topic only once it has confirmed that its cluster owns the store.
    let may_trim = !copy.topic.is_tiered() || tiers.may_change_store(copy.host);
    if may_trim && trim.is_some() {
        return trim;
    }
    copy.work("mirrored records").must_approach(ours.log.end.0, theirs.last_stable.0)
}
