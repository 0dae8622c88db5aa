//! All ACLs of a cluster, indexed so that a decision reads only those of its resource and principal.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::binding::{Acl, Resource, WILDCARD};
use super::filter::Filter;
use super::kinds::{PatternType, ResourceType};

/// The maximum number of ACLs in a cluster. Each takes about 400 bytes of memory on each node, and one response may list them
/// all.
pub const ACLS_MAX: usize = 100_000;

/// Debug builds compare the indexes with a scan of up to this number of ACLs.
const SCANNED_MAX: usize = 64;

/// A set of ACLs. A clone shares all but the changed parts with its original.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Acls {
    by_name: BTreeMap<(ResourceType, PatternType), Lists>,
    by_principal: Lists,
    len: usize,
}

impl Acls {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.for_principal(&acl.principal).binary_search_by(|listed| (**listed).cmp(acl)).is_ok()
    }

    /// All ACLs, in their order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Acl>> {
        self.by_principal.0.values().flat_map(|list| list.iter())
    }

    /// The ACLs that the filter selects. Only a filter without a name and a principal reads them all.
    pub fn select(&self, filter: &Filter<'_>) -> Vec<Arc<Acl>> {
        let is_selected = |acl: &&Arc<Acl>| filter.selects(acl);
        match (filter.name, filter.principal) {
            (Some(name), principal) => {
                let kinds = ResourceType::VALUES.iter();
                let covering = kinds.flat_map(|kind| self.covering(Resource { kind: *kind, name }));
                let candidates = covering.flat_map(|list| match principal {
                    Some(principal) => with_principal(list, principal),
                    None => list,
                });
                candidates.filter(is_selected).cloned().collect()
            }
            (None, Some(principal)) => {
                self.for_principal(principal).iter().filter(is_selected).cloned().collect()
            }
            (None, None) => self.iter().filter(is_selected).cloned().collect(),
        }
    }

    /// The resource names of this type and pattern whose ACLs differ from those in `old`.
    pub(crate) fn changed_names(
        &self,
        old: &Acls,
        kind: ResourceType,
        pattern: PatternType,
    ) -> Vec<Arc<str>> {
        let none = Lists::default();
        let before = old.by_name.get(&(kind, pattern)).unwrap_or(&none);
        let after = self.by_name.get(&(kind, pattern)).unwrap_or(&none);
        let names = before.0.diff(&after.0).map(|item| match item {
            DiffItem::Add(name, _) | DiffItem::Remove(name, _) | DiffItem::Update { new: (name, _), .. } => {
                name
            }
        });
        names.map(|name| Arc::from(String::from_utf8_lossy(name))).collect()
    }

    /// Adds an ACL. Returns whether it is new.
    pub(crate) fn insert(&mut self, acl: &Acl) -> bool {
        if self.contains(acl) {
            return false;
        }
        let shared = Arc::new(acl.clone());
        self.by_name.entry((acl.resource_type, acl.pattern)).or_default().insert(&acl.name, &shared);
        self.by_principal.insert(&acl.principal, &shared);
        self.len += 1;
        self.check_invariants(acl);
        true
    }

    /// Removes an ACL. Returns whether it existed.
    pub(crate) fn remove(&mut self, acl: &Acl) -> bool {
        if !self.contains(acl) {
            return false;
        }
        self.by_name.entry((acl.resource_type, acl.pattern)).or_default().remove(&acl.name, acl);
        self.by_name.retain(|_, lists| !lists.0.is_empty());
        self.by_principal.remove(&acl.principal, acl);
        self.len -= 1;
        self.check_invariants(acl);
        true
    }

    /// Checks the lists of an ACL that was added or removed.
    fn check_invariants(&self, acl: &Acl) {
        if !cfg!(debug_assertions) {
            return;
        }

        let lists = self.by_name.get(&(acl.resource_type, acl.pattern));
        let named = lists.and_then(|lists| lists.get(&acl.name));
        let is_named = named.is_some_and(|list| list.binary_search_by(|listed| (**listed).cmp(acl)).is_ok());
        assert_eq!(is_named, self.contains(acl), "both indexes have the same ACLs");
        assert!(
            named.is_none_or(|list| !list.is_empty()),
            "the index must drop a resource name that has no ACLs"
        );
        assert_eq!(self.is_empty(), self.by_name.is_empty(), "the count agrees with the indexes");
        assert!(
            self.by_principal.get(&acl.principal).is_none_or(|list| !list.is_empty()),
            "the index must drop a principal that has no ACLs"
        );
        if self.len > SCANNED_MAX {
            return;
        }

        assert_eq!(self.len, self.iter().count(), "each ACL is counted once");
        // No request creates an ACL with an empty name, and the index does not treat it as a prefix.
        let applies = |other: &&Arc<Acl>| {
            other.resource_type == acl.resource_type && !other.name.is_empty() && other.covers(&acl.name)
        };
        let found = self.covering(Resource { kind: acl.resource_type, name: &acl.name }).flatten();
        assert_eq!(
            found.filter(|other| !other.name.is_empty()).count(),
            self.iter().filter(applies).count(),
            "the index finds exactly the ACLs that apply to a name"
        );
    }

    pub(super) fn for_principal(&self, principal: &str) -> &[Arc<Acl>] {
        self.by_principal.get(principal).unwrap_or_default()
    }

    /// The ACLs of each pattern that includes the resource: its name, its prefixes from the longest on, and the wildcard.
    pub(super) fn covering<'a: 'n, 'n>(
        &'a self,
        resource: Resource<'n>,
    ) -> impl Iterator<Item = &'a [Arc<Acl>]> + 'n {
        let literal = self.by_name.get(&(resource.kind, PatternType::Literal));
        let exact = match literal {
            Some(lists) if resource.name != WILDCARD => lists.get(resource.name),
            _ => None,
        };
        let prefixed = self.by_name.get(&(resource.kind, PatternType::Prefixed));
        let prefixes = Prefixes { lists: prefixed, rest: resource.name.as_bytes() };
        let wildcard = literal.and_then(|lists| lists.get(WILDCARD));
        exact.into_iter().chain(prefixes).chain(wildcard)
    }
}

/// The part of a sorted list that names this principal.
pub(super) fn with_principal<'a>(list: &'a [Arc<Acl>], principal: &str) -> &'a [Arc<Acl>] {
    let start = list.partition_point(|acl| acl.principal.as_str() < principal);
    let rest = &list[start..];
    let count = rest.partition_point(|acl| acl.principal == principal);
    &rest[..count]
}

/// Sorted lists of ACLs, none of which is empty. The keys are bytes, since a common prefix of two texts may end within a character.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Lists(OrdMap<Arc<[u8]>, Arc<List>>);

type List = Vec<Arc<Acl>>;

impl Lists {
    fn get(&self, key: &str) -> Option<&[Arc<Acl>]> {
        self.0.get(key.as_bytes()).map(|list| list.as_slice())
    }

    fn insert(&mut self, key: &str, acl: &Arc<Acl>) {
        let list = Arc::make_mut(self.0.entry(Arc::from(key.as_bytes())).or_default());
        let at = list.partition_point(|listed| listed < acl);
        list.insert(at, acl.clone());
    }

    fn remove(&mut self, key: &str, acl: &Acl) {
        let Some(list) = self.0.get_mut(key.as_bytes()).map(Arc::make_mut) else { return };
        if let Ok(at) = list.binary_search_by(|listed| (**listed).cmp(acl)) {
            list.remove(at);
        }
        if list.is_empty() {
            self.0.remove(key.as_bytes());
        }
    }
}

/// The lists whose keys are prefixes of `rest`, longest first.
struct Prefixes<'a, 'n> {
    lists: Option<&'a Lists>,
    rest: &'n [u8],
}

impl<'a> Iterator for Prefixes<'a, '_> {
    type Item = &'a [Arc<Acl>];

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let lists = self.lists?;
            let (key, list) = lists.0.get_prev(self.rest)?;
            let common = key.iter().zip(self.rest).take_while(|(one, other)| one == other).count();
            if common == key.len() {
                self.rest = &self.rest[..common.saturating_sub(1)];
                return Some(list.as_slice());
            }
            // A key that is not a prefix of the name may sort after shorter keys that are, so the search continues (KAFKA-14265).
            self.rest = &self.rest[..common];
        }
        None
    }
}
