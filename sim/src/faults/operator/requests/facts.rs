//! The metadata of the operator's own objects, in a uniform representation. This module performs no I/O.
//!
//! Only accepted requests change the operator's copy. So a comparison with the cluster finds both an accepted request without its
//! effect, and the effect of a request that was refused or only validated.

use std::collections::BTreeMap;

use norn_core::acl::Acl;
use norn_core::metadata::Image;

/// The attribute of a topic beside its settings.
pub const PARTITIONS: &str = "partitions";

/// Values by object and attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts(BTreeMap<(Object, String), String>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Topic(String),
    Group(String),
    User(String),
    /// An entity with quotas: the name for each of its types.
    Entity(BTreeMap<String, Option<String>>),
    Acl(AclFields),
}

/// An ACL as requests state it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclFields {
    pub resource_type: i8,
    pub name: String,
    pub pattern: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

impl AclFields {
    pub fn new(acl: &Acl) -> Self {
        Self {
            resource_type: acl.resource_type.code(),
            name: acl.name.clone(),
            pattern: acl.pattern.code(),
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation.code(),
            permission: acl.permission.code(),
        }
    }
}

impl Object {
    pub fn entity<'a, 'b>(parts: impl Iterator<Item = (&'a str, Option<&'b str>)>) -> Self {
        Self::Entity(parts.map(|(kind, name)| (kind.to_owned(), name.map(str::to_owned))).collect())
    }
}

impl Facts {
    /// The facts about the objects whose names have this prefix.
    pub fn from_image(image: &Image, prefix: &str) -> Self {
        let mut facts = Self::default();
        for topic in image.topics().filter(|topic| topic.name.starts_with(prefix)) {
            let object = Object::Topic(topic.name.to_string());
            facts.set(&object, PARTITIONS, topic.partition_count());
            for (name, value) in &topic.configs {
                facts.set(&object, name, value);
            }
        }
        for group in image.configured_groups().filter(|group| group.starts_with(prefix)) {
            for (name, value) in image.group_configs(group).into_iter().flatten() {
                facts.set(&Object::Group(group.to_owned()), name, value);
            }
        }
        for (user, mechanism, credential) in
            image.users().iter().filter(|(user, ..)| user.starts_with(prefix))
        {
            facts.set(&Object::User(user.to_owned()), &mechanism.code().to_string(), credential.iterations);
        }
        for (entity, rates) in image.quotas().iter() {
            if entity.parts().any(|(_, name)| name.is_some_and(|name| name.starts_with(prefix))) {
                for (kind, rate) in rates.iter() {
                    facts.set(&Object::entity(entity.parts()), kind.key(), rate.get());
                }
            }
        }
        for acl in image.acls().iter().filter(|acl| acl.name.starts_with(prefix)) {
            facts.add(&Object::Acl(AclFields::new(acl)));
        }
        facts
    }

    pub fn get(&self, object: &Object, attribute: &str) -> Option<&str> {
        self.0.get(&(object.clone(), attribute.to_owned())).map(String::as_str)
    }

    /// Adds an object without attributes.
    pub fn add(&mut self, object: &Object) {
        self.set(object, "existence", true);
    }

    pub fn set(&mut self, object: &Object, attribute: &str, value: impl ToString) {
        self.0.insert((object.clone(), attribute.to_owned()), value.to_string());
    }

    pub fn unset(&mut self, object: &Object, attribute: &str) {
        self.0.remove(&(object.clone(), attribute.to_owned()));
    }

    pub fn remove(&mut self, object: &Object) {
        self.0.retain(|(other, _), _| other != object);
    }

    pub fn remove_settings(&mut self, object: &Object) {
        self.0.retain(|(other, attribute), _| other != object || attribute == PARTITIONS);
    }

    /// Describes the first fact in which the cluster differs from these.
    pub fn difference(&self, cluster: &Self) -> Option<String> {
        let key =
            self.0.keys().chain(cluster.0.keys()).find(|key| self.0.get(*key) != cluster.0.get(*key))?;
        let (object, attribute) = key;
        let found = cluster.0.get(key);
        let promised = self.0.get(key);
        Some(format!(
            "{attribute} of {object:?} is {found:?} in the metadata, but the responses imply {promised:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_an_extra_and_a_changed_fact_are_differences() {
        let topic = Object::Topic("a".to_owned());
        let mut small = Facts::default();
        small.set(&topic, PARTITIONS, 1);
        let mut large = Facts::default();
        large.set(&topic, PARTITIONS, 2);

        assert_eq!(small.difference(&small), None);
        assert!(small.difference(&large).is_some());
        assert!(small.difference(&Facts::default()).is_some());
        assert!(Facts::default().difference(&small).is_some());
    }
}
