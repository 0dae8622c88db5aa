//! The quotas of a cluster, and which of them applies to a client.

use std::net::IpAddr;

use imbl::OrdMap;

use super::entity::{Entity, IP, Name, address_name};
use super::limit::{Limit, Payer};
use super::rates::{QuotaKind, Rates};

/// Kafka's match types in a filter. The third one matches each name.
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;

/// The entities that have a quota. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Quotas(OrdMap<Entity, Rates>);

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &Rates)> {
        self.0.iter()
    }

    /// All entities with their quotas, copied one at a time.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = (Entity, Rates)> + Send {
        self.0.into_iter()
    }

    /// The entity's own quotas, without defaults.
    pub fn get(&self, entity: &Entity) -> Rates {
        self.0.get(entity).copied().unwrap_or_default()
    }

    /// Replaces the entity's quotas, and returns the former ones.
    pub(crate) fn set(&mut self, entity: &Entity, rates: Rates) -> Rates {
        let before =
            if rates.is_empty() { self.0.remove(entity) } else { self.0.insert(entity.clone(), rates) };
        before.unwrap_or_default()
    }

    /// The quota of the most specific entity that has one of this kind, in Kafka's order. Clients share the quota if they agree
    /// in each entity type that it names, so a default gives each user or client id the whole rate.
    pub fn limit(&self, kind: QuotaKind, payer: &Payer) -> Option<Limit> {
        let user = || Name::Exact(payer.user.clone());
        let client = || Name::Exact(payer.client_id.clone());
        let by_precedence = [
            Entity::UserClient(user(), client()),
            Entity::UserClient(user(), Name::Default),
            Entity::User(user()),
            Entity::UserClient(Name::Default, client()),
            Entity::UserClient(Name::Default, Name::Default),
            Entity::User(Name::Default),
            Entity::Client(client()),
            Entity::Client(Name::Default),
        ];
        by_precedence.iter().find_map(|entity| {
            let rate = self.get(entity).get(kind)?;
            let [of_user, of_client, _] = entity.names();
            let user = payer.user.as_str();
            let client_id = payer.client_id.as_str();
            Some(Limit::new(kind, rate, of_user.and(Some(user)), of_client.and(Some(client_id))))
        })
    }

    /// The quota on new connections from an address.
    pub fn connection_limit(&self, address: IpAddr) -> Option<Limit> {
        let kind = QuotaKind::Connection;
        let name = address_name(address);
        let rate = |name| self.get(&Entity::Ip(name)).get(kind);
        let rate = rate(Name::Exact(name.clone())).or_else(|| rate(Name::Default))?;
        Some(Limit::new(kind, rate, Some(&name), None))
    }

    /// The entities that match a [valid filter](crate::admin::check_quota_filter). With `strict` they have no other types than those
    /// of the filter.
    pub fn matching(&self, filter: &[(&str, i8, Option<&str>)], strict: bool) -> Vec<(&Entity, &Rates)> {
        let canonical = |kind: &str, name: &str| match name.parse::<IpAddr>() {
            Ok(address) if kind == IP => address_name(address),
            _ => name.to_owned(),
        };
        let filter: Vec<(&str, i8, Option<String>)> = filter
            .iter()
            .map(|&(kind, how, name)| (kind, how, name.map(|name| canonical(kind, name))))
            .collect();
        let matches = |entity: &Entity| {
            let has_all = filter.iter().all(|(wanted_kind, how, wanted)| {
                let is_any = !matches!(*how, MATCH_EXACT | MATCH_DEFAULT);
                entity
                    .parts()
                    .any(|(kind, name)| kind == *wanted_kind && (is_any || name == wanted.as_deref()))
            });
            has_all && (!strict || entity.parts().count() == filter.len())
        };
        self.iter().filter(|(entity, _)| matches(entity)).collect()
    }
}
