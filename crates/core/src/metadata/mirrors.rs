//! Mirrors in the image: what each one copies, and which topics and ACLs are its copies. No secret is among them.

use std::sync::Arc;

use imbl::OrdMap;
use norn_protocol::types::{NodeId, Offset, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::apply::Applied;
use super::copied_settings::CopiedSettings;
use super::image::Image;
use super::mirror_notes::{Exclusions, MirrorNotes, NoteKind};
use super::record::Record;
use super::size::Resize;
use super::topics::Topic;
use crate::Millis;
use crate::acl::Acl;

/// The size of a record's ids, numbers and lengths, for the bound on the image.
const FIXED_BYTES: usize = 64;

/// The operator's choice of what a mirror copies.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MirrorOptions {
    /// The source's addresses. Without them, each broker reads its file `NAME.properties`.
    pub from: Option<String>,
    /// A pattern for the whole names of topics.
    pub topics: String,
    /// A pattern for the whole names of groups. The empty one selects none.
    pub groups: String,
    #[serde(default)]
    pub acls: bool,
    /// The maximum number of bytes per second that are fetched.
    pub rate: Option<u64>,
}

/// A source cluster from which topics are copied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mirror {
    pub name: String,
    /// Distinguishes the mirror from a deleted one with its name.
    pub id: Uuid,
    pub source_cluster: String,
    pub options: MirrorOptions,
    /// The supervisor epoch. It rises with each new supervisor, which fences the requests of the previous one.
    pub epoch: u64,
    /// Whether the migration is finished: one topic was promoted, and all others were promoted, halted or deleted. The ACLs then
    /// belong to this cluster, even if further topics appear.
    pub was_promoted: bool,
}

/// The origin of a mirrored topic, and the state of its copying.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mirrored {
    /// The name of its mirror.
    pub mirror: String,
    /// The topic's id at the source; [`TopicId::NONE`] if the source has no ids.
    pub source_id: TopicId,
    pub stage: MirrorStage,
    /// The topic has all records that the source had at this time. Initially, this is the topic's creation time.
    pub caught_up_at: Millis,
    /// Whether the topic is compacted, and has lagged for longer than the source retains tombstones.
    pub may_lack_tombstones: bool,
}

/// Whether a topic is still copied. It never returns to an earlier stage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MirrorStage {
    Copying,
    /// The source's log no longer continues this copy, so copying has stopped. The topic stays read-only.
    Halted {
        reason: String,
    },
    /// The topic is an ordinary one. Each partition has the source's records below its entry in `ends`, which is
    /// [`Offset::NONE`] if it is unknown.
    Promoted {
        is_forced: bool,
        ends: Vec<Offset>,
    },
}

/// A fact about mirrors. `None` removes the former value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MirrorRecord {
    Mirror {
        name: String,
        mirror: Option<Box<Mirror>>,
    },
    Topic {
        id: TopicId,
        origin: Option<Mirrored>,
    },
    /// An existing ACL is the copy of this mirror.
    Acl {
        acl: Acl,
        mirror: Option<String>,
    },
    /// A mirror's exclusions. Needs feature level 7.
    Exclusions {
        mirror: String,
        exclusions: Exclusions,
    },
    /// A note of a mirror. Needs feature level 7.
    Note {
        mirror: String,
        kind: NoteKind,
        subject: String,
        is_removed: bool,
    },
    /// The origins of a mirrored topic's settings. Needs feature level 7.
    Settings {
        id: TopicId,
        copied: CopiedSettings,
    },
}

impl Mirror {
    pub(crate) fn bytes(&self) -> usize {
        let MirrorOptions { from, topics, groups, .. } = &self.options;
        let texts = [&self.name, &self.source_cluster, topics, groups].into_iter().chain(from);
        FIXED_BYTES + texts.map(String::len).sum::<usize>()
    }
}

impl Mirrored {
    /// The reason why the topic is no longer copied, if it has halted.
    pub fn halt(&self) -> Option<&str> {
        match &self.stage {
            MirrorStage::Halted { reason } => Some(reason),
            _ => None,
        }
    }

    pub fn is_copying(&self) -> bool {
        self.stage == MirrorStage::Copying
    }

    pub(super) fn bytes(&self) -> usize {
        let of_stage = match &self.stage {
            MirrorStage::Copying => 0,
            MirrorStage::Halted { reason } => reason.len(),
            MirrorStage::Promoted { ends, .. } => size_of_val(ends.as_slice()),
        };
        FIXED_BYTES + self.mirror.len() + of_stage
    }
}

impl Topic {
    /// Where the topic comes from, until its mirror is deleted.
    pub fn origin(&self) -> Option<&Mirrored> {
        self.origin.as_deref()
    }

    /// The topic's origin in a mirror, until it is promoted. Clients cannot write to such a topic.
    pub fn mirrored(&self) -> Option<&Mirrored> {
        self.origin().filter(|origin| !matches!(origin.stage, MirrorStage::Promoted { .. }))
    }
}

/// All mirrors. Clones are cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct MirrorsImage {
    by_name: OrdMap<String, Arc<Mirror>>,
    /// The copied ACLs, each with the name of its mirror.
    acls: OrdMap<Acl, String>,
    /// An entry for each mirror, by its name.
    pub notes: OrdMap<String, MirrorNotes>,
}

impl MirrorsImage {
    pub fn records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        let MirrorsImage { by_name, acls, notes } = self.clone();
        let mirrors = by_name.into_iter().map(|(name, mirror)| MirrorRecord::Mirror {
            name,
            mirror: Some(Box::new(Mirror::clone(&mirror))),
        });
        let acls = acls.into_iter().map(|(acl, name)| MirrorRecord::Acl { acl, mirror: Some(name) });
        let notes = notes.into_iter().flat_map(|(name, notes)| notes.records(name));
        mirrors.chain(acls).chain(notes).map(Record::Mirror)
    }

    fn notes_mut(&mut self, mirror: &str) -> Result<&mut MirrorNotes, &'static str> {
        self.notes.get_mut(mirror).ok_or("there is no such mirror")
    }

    /// Makes the ACL a local one. Returns the bytes that this frees.
    pub fn release(&mut self, acl: &Acl) -> usize {
        self.acls.remove(acl).map_or(0, |_| acl.bytes())
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        let mirrors = self.by_name.values().map(|mirror| mirror.bytes());
        mirrors
            .chain(self.acls.keys().map(Acl::bytes))
            .chain(self.notes.values().map(MirrorNotes::bytes))
            .sum()
    }
}

impl Image {
    /// All mirrors, by name.
    pub fn mirrors(&self) -> impl ExactSizeIterator<Item = &Arc<Mirror>> {
        self.mirrors.by_name.values()
    }

    pub fn mirror(&self, name: &str) -> Option<&Arc<Mirror>> {
        self.mirrors.by_name.get(name)
    }

    /// The mirror's topics in any stage, by name. This reads all topics.
    pub fn topics_of_mirror(&self, name: &str) -> Vec<(&Topic, &Mirrored)> {
        let all = self.topics_by_name().filter_map(|topic| Some((&**topic, topic.origin()?)));
        all.filter(|(_, origin)| origin.mirror == name).collect()
    }

    /// The ACLs that the mirror has copied.
    pub fn acls_of_mirror<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Acl> {
        self.mirrors.acls.iter().filter(move |(_, mirror)| *mirror == name).map(|(acl, _)| acl)
    }

    /// The name of the mirror that has copied the ACL.
    pub fn mirror_of_acl(&self, acl: &Acl) -> Option<&str> {
        self.mirrors.acls.get(acl).map(String::as_str)
    }

    /// The broker that supervises all mirrors. The controller does not do this, so that a dedicated controller needs no access to
    /// a source.
    pub fn mirror_supervisor(&self) -> Option<NodeId> {
        self.lowest_active_broker()
    }

    pub(super) fn change_mirrors(&mut self, record: &MirrorRecord) -> Applied {
        match record {
            MirrorRecord::Mirror { name, mirror: Some(mirror) } => {
                self.mirrors.notes.entry(name.clone()).or_default();
                let former = self.mirrors.by_name.insert(name.clone(), Arc::from(mirror.clone()));
                Ok(Resize { before: former.map_or(0, |former| former.bytes()), after: mirror.bytes() })
            }
            MirrorRecord::Mirror { name, mirror: None } => {
                let former = self.mirrors.by_name.remove(name).ok_or("there is no such mirror")?;
                let notes = self.mirrors.notes.remove(name).unwrap_or_default();
                Ok(Resize::removed(former.bytes() + notes.bytes()))
            }
            MirrorRecord::Exclusions { mirror, exclusions } => {
                Ok(self.mirrors.notes_mut(mirror)?.exclude(exclusions))
            }
            MirrorRecord::Note { mirror, kind, subject, is_removed } => {
                Ok(self.mirrors.notes_mut(mirror)?.set(*kind, subject, *is_removed))
            }
            MirrorRecord::Settings { id, copied } => self.topics.set_copied_settings(*id, copied),
            MirrorRecord::Topic { id, origin } => self.topics.set_origin(*id, origin.as_ref()),
            MirrorRecord::Acl { acl, .. } if !self.acls.contains(acl) => Err("there is no such ACL"),
            MirrorRecord::Acl { acl, mirror: Some(name) } => {
                let before = self.mirrors.release(acl);
                self.mirrors.acls.insert(acl.clone(), name.clone());
                Ok(Resize { before, after: acl.bytes() })
            }
            MirrorRecord::Acl { acl, mirror: None } => Ok(Resize::removed(self.mirrors.release(acl))),
        }
    }
}
