//! Checks that the tasks, which are updated from the changes between images, agree with the whole image. Only debug builds run
//! these checks.

use norn_protocol::types::PartitionId;

use super::Supervisor;

const CHECKED_TASKS_MAX: usize = 64;
const CHECKED_TOPICS_MAX: usize = 16;

pub(super) fn check_tasks(supervisor: &Supervisor) {
    let Supervisor { context, image, topics, leaders, owner, purger, resumer, .. } = supervisor;
    let node = context.controller.node();
    for (id, running) in leaders.iter().take(CHECKED_TASKS_MAX) {
        let leadership = image.partition(*id).map(|partition| (partition.leader, partition.leader_epoch));
        assert_eq!(
            leadership,
            Some((Some(node), running.epoch)),
            "a partition's tiering task must end with its leader epoch"
        );
        assert!(topics.contains(&id.topic), "a tier's task ends when its topic leaves the store");
    }
    for id in topics.iter().take(CHECKED_TOPICS_MAX) {
        assert!(
            image.topic(*id).is_some_and(|topic| topic.uses_store()),
            "a topic that no longer uses the store must not be tracked: {id}"
        );
    }
    for topic in image.topics().take(CHECKED_TOPICS_MAX).filter(|topic| topic.uses_store()) {
        assert!(topics.contains(&topic.id), "each topic in the store is known: {}", topic.name);
        let is_tiered = topic.is_tiered();
        for (index, partition) in topic.partitions().take(CHECKED_TASKS_MAX) {
            let has_objects = is_tiered || topic.tier(index).is_some_and(|tier| tier.is_trimmed);
            assert_eq!(
                leaders.contains_key(&PartitionId::new(topic.id, index)),
                has_objects && partition.leader == Some(node),
                "exactly the led partitions in the store have a task: {}-{index}",
                topic.name
            );
        }
    }

    let store = image.tier_store();
    assert_eq!(
        owner.as_ref().map(|(id, _)| *id),
        store.map(|store| store.id),
        "the ownership checks must run for the current store"
    );
    if store.is_some_and(|store| !store.is_superseded) {
        let is_empty = topics.is_empty() && image.deleted_tiers().next().is_none();
        assert_eq!(purger.is_none(), is_empty, "the purge task must run if and only if the store is in use");
    } else {
        assert!(
            purger.is_some() && supervisor.was_superseded,
            "the purge task must run, and deletions must resume after a take-over"
        );
    }
    assert!(purger.is_none() || resumer.is_none(), "at most one task may purge the store at a time");
}
