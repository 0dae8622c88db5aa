//! `tier-owner`: only the cluster that created the highest owner epoch modifies the objects of partitions. A topic that was taken
//! over belongs to the cluster that took it. The check observes all clusters of a world, and trusts none of their metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_core::tier::{ObjectKind, ObjectName, OwnerEpoch, taken_name};

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Party {
    /// Any node of the world's own cluster.
    World,
    /// A clone or a new cluster, by the key of its node.
    Other(u64),
}

/// The ownership state of one cluster id's folder.
#[derive(Default)]
struct Folder {
    epoch: u64,
    owner: Option<Party>,
    /// When each former owner was replaced.
    deposed: BTreeMap<Party, Duration>,
}

#[derive(Default)]
pub(super) struct Owners {
    /// How long a former owner may continue: its last ownership confirmation stays valid for a while, and its requests are
    /// retried.
    notices_within: Duration,
    /// The first sender of each epoch's object, by name and content.
    senders: BTreeMap<(String, Bytes), Party>,
    folders: BTreeMap<String, Folder>,
    /// The first sender of each object that marks a topic as taken over.
    takers: BTreeMap<String, Party>,
}

impl Owners {
    pub fn new(notices_within: Duration) -> Self {
        Self { notices_within, ..Self::default() }
    }

    /// Records a PUT request, or a DELETE request if there is no `content`. Returns whether the sender is allowed to send it.
    pub fn admit(&mut self, party: Party, name: &str, content: Option<&Bytes>, now: Duration) -> bool {
        if let Some(content) = content {
            if OwnerEpoch::number_of(name).is_some() {
                self.senders.entry((name.to_owned(), content.clone())).or_insert(party);
            } else if name.contains("/taken/") {
                self.takers.entry(name.to_owned()).or_insert(party);
            }
        }

        let Some(object) = ObjectName::parse(name) else { return true };
        if let Some(taker) = self.takers.get(&taken_name(&object.prefix.cluster, object.prefix.topic_id)) {
            return *taker == party;
        }
        // A folder has no owner before its first epoch.
        let Some(folder) = self.folders.get(cluster_of(name)) else { return true };
        // An upload needs no confirmation, since it counts only through a manifest.
        let is_upload = object.kind == ObjectKind::Records && content.is_some();
        let may_be_unaware = |since: &Duration| is_upload || now <= *since + self.notices_within;
        folder.owner == Some(party) || folder.deposed.get(&party).is_some_and(may_be_unaware)
    }

    /// Notes that a put has taken effect.
    pub fn stored(&mut self, name: &str, content: Bytes, now: Duration) {
        let Some(epoch) = OwnerEpoch::number_of(name) else { return };
        let folder = self.folders.entry(cluster_of(name).to_owned()).or_default();
        if epoch <= folder.epoch {
            return;
        }

        if let Some(former) = folder.owner {
            folder.deposed.insert(former, now);
        }
        folder.epoch = epoch;
        folder.owner = self.senders.get(&(name.to_owned(), content)).copied();
    }
}

fn cluster_of(name: &str) -> &str {
    name.split('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use norn_core::tier::{ObjectId, Prefix};
    use norn_protocol::types::TopicId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_the_last_creator_deletes_and_its_predecessor_for_a_moment() {
        let secs = Duration::from_secs;
        let prefix = Prefix { cluster: "c".into(), topic_id: TopicId(Uuid::from_u128(7)), partition: 0 };
        let object = prefix.records(ObjectId::default());
        let parties = [Party::World, Party::Other(8), Party::Other(9)];
        let deleters =
            |owners: &mut Owners, at| parties.map(|party| owners.admit(party, &object, None, secs(at)));
        let mut owners = Owners::new(secs(3));
        for (number, party) in [(1, parties[0]), (2, parties[1])] {
            let epoch = OwnerEpoch::new(number, number);
            let name = epoch.name("c/store-1");
            let text = Bytes::from(epoch.text());
            assert!(owners.admit(parties[2], &name, Some(&Bytes::new()), secs(10)));
            assert!(owners.admit(party, &name, Some(&text), secs(10)));
            owners.stored(&name, text, secs(10));
        }
        assert_eq!(deleters(&mut owners, 13), [true, true, false]);
        assert_eq!(deleters(&mut owners, 14), [false, true, false]);

        assert!(owners.admit(parties[2], &taken_name("c", prefix.topic_id), Some(&Bytes::new()), secs(15)));
        assert_eq!(deleters(&mut owners, 16), [false, false, true]);
    }
}
