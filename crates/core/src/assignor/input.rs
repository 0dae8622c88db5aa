//! The input of the assignors, and an index of it. Members with equal subscriptions form a class, so the cost for a typical group
//! grows with members plus topics, not with their product.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::{PartitionIndex, TopicId};

/// The partitions of one member. No set is empty.
pub type Assignment = BTreeMap<TopicId, BTreeSet<PartitionIndex>>;

/// A member of a group.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    pub id: &'a str,
    pub instance_id: Option<&'a str>,
    /// The topics that the member subscribes to, by name or by pattern.
    pub topics: &'a BTreeSet<TopicId>,
    /// The member's previous target assignment. It may contain partitions that no longer exist, or that another member's target
    /// also contains.
    pub target: &'a Assignment,
}

/// An existing topic.
pub(super) struct Topic {
    pub id: TopicId,
    pub partitions: u32,
    /// The classes that subscribe to it, in ascending order.
    pub classes: Vec<u32>,
    /// The number of members that subscribe to the topic.
    pub subscribers: usize,
}

/// The topics of a group, and the members that subscribe to each.
pub(super) struct Subscriptions {
    /// The topics, sorted by id.
    pub topics: Vec<Topic>,
    /// The class of each member.
    pub class_of: Vec<u32>,
    /// The members of each class.
    pub classes: Vec<Vec<usize>>,
}

impl Subscriptions {
    pub fn new(members: &[Member<'_>], partitions: &BTreeMap<TopicId, u32>) -> Subscriptions {
        let topic = |(&id, &partitions)| Topic { id, partitions, classes: vec![], subscribers: 0 };
        let mut all = Subscriptions {
            topics: partitions.iter().map(topic).collect(),
            class_of: vec![],
            classes: vec![],
        };
        let mut by_topics: BTreeMap<&BTreeSet<TopicId>, usize> = BTreeMap::new();

        // Members that share one set are recognised without comparing its topics.
        let mut by_address: BTreeMap<*const BTreeSet<TopicId>, usize> = BTreeMap::new();
        for (index, member) in members.iter().enumerate() {
            let class = *by_address.entry(std::ptr::from_ref(member.topics)).or_insert_with(|| {
                *by_topics.entry(member.topics).or_insert_with(|| {
                    all.classes.push(vec![]);
                    all.classes.len() - 1
                })
            });
            all.classes[class].push(index);
            all.class_of.push(class as u32);
        }
        for (class, of_class) in all.classes.iter().enumerate() {
            for id in members[of_class[0]].topics {
                if let Ok(at) = all.topics.binary_search_by_key(id, |topic| topic.id) {
                    all.topics[at].classes.push(class as u32);
                    all.topics[at].subscribers += of_class.len();
                }
            }
        }
        all
    }

    /// The position of a topic in `topics`, if it exists and the member subscribes to it.
    pub fn subscribed(&self, member: usize, id: TopicId) -> Option<usize> {
        let at = self.topics.binary_search_by_key(&id, |topic| topic.id).ok()?;
        self.topics[at].classes.binary_search(&self.class_of[member]).is_ok().then_some(at)
    }
}
