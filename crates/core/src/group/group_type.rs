//! The three types of groups.

/// The protocol of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupType {
    /// One of the members assigns the partitions.
    Classic,
    /// The coordinator assigns the partitions (KIP-848).
    Consumer,
    /// The members share the records of partitions (KIP-932).
    Share,
}

impl GroupType {
    pub const ALL: [GroupType; 3] = [GroupType::Classic, GroupType::Consumer, GroupType::Share];

    /// The type's name in ListGroups.
    pub fn name(self) -> &'static str {
        match self {
            GroupType::Classic => "classic",
            GroupType::Consumer => "consumer",
            GroupType::Share => "share",
        }
    }
}
