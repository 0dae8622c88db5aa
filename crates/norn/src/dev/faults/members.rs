//! The members of groups, as their requests show them. A fetch names no group, so its client id leads to the member. Pure.

use std::collections::VecDeque;

/// Beyond this number, the member that has been silent longest is forgotten.
const MEMBERS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub group: String,
    pub id: String,
    pub client: String,
    pub is_classic: bool,
}

impl Member {
    pub fn is_of(&self, group: &str, client: &str) -> bool {
        self.group == group && self.client == client
    }
}

/// The member with the latest request comes first.
#[derive(Default)]
pub struct Members(VecDeque<Member>);

impl Members {
    pub fn insert(&mut self, member: Member) {
        self.forget(&member);
        self.0.push_front(member);
        self.0.truncate(MEMBERS_MAX);
    }

    /// A member that joins again may name no id, so all with its client id go. The others return with their next heartbeats.
    pub fn remove(&mut self, group: &str, client: &str) {
        self.0.retain(|member| !member.is_of(group, client));
    }

    pub fn forget(&mut self, member: &Member) {
        self.0.retain(|known| known != member);
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.0.iter()
    }
}
