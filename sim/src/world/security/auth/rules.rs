//! Adds to the history which ACLs, users and quotas each node holds, from the images that it applies.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_clients::check::{AccessEvent, Acl, Event, History, Operation, Quota, Resource, Rule, Rules};
use norn_clients::workload::access::FIRST_USER;
use norn_core::acl::{Mode, PatternType, Permission};
use norn_core::metadata::Image;
use norn_env::sim::probes;
use norn_env::sync::Mutex;
use norn_node::observation::Observation;

use crate::faults::operator::requests::OWN_PREFIX;
use crate::world::{BrokerHost, current_host};

/// The metadata that the nodes have applied. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Applied(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// By host, the index of the last image.
    indexes: BTreeMap<usize, u64>,
    /// By host, the index and the rules of its last event.
    recorded: BTreeMap<usize, (u64, Rules)>,
    /// The index of the newest of all images.
    newest_index: u64,
    /// The rules of the newest image.
    newest_rules: Rules,
    /// The index of the image in which those rules were seen first.
    changed: u64,
}

impl Applied {
    pub fn watch(hosts: Arc<Vec<BrokerHost>>, history: History) -> Self {
        let applied = Self::default();
        let observer = applied.clone();
        probes::add_observer(move |value| {
            let Some(Observation::Image(image)) = value.downcast_ref() else { return };
            let Some(broker) = current_host(&hosts).map(|host| host.index) else { return };
            let index = image.applied();
            let rules = rules_of(image);
            if observer.0.lock().is_news(broker, index, &rules) {
                history.record(Event::Access(AccessEvent::Holds { broker, index, rules, at: history.now() }));
            }
        });
        applied
    }

    /// The index of the last change of the rules.
    pub fn newest(&self) -> u64 {
        self.0.lock().changed
    }

    /// The index of the host's last image.
    pub fn for_host(&self, host: &BrokerHost) -> u64 {
        self.0.lock().indexes.get(&host.index).copied().unwrap_or_default()
    }
}

impl State {
    /// Whether the history needs this image. A node that lags may have equal rules before and after some changes.
    fn is_news(&mut self, host: usize, index: u64, rules: &Rules) -> bool {
        if index > self.newest_index {
            self.newest_index = index;
            if self.newest_rules != *rules {
                self.newest_rules = rules.clone();
                self.changed = index;
            }
        }

        let has_restarted = self.indexes.insert(host, index).is_some_and(|before| index < before);
        let is_known = |(at, known): &(u64, Rules)| known == rules && (*at >= self.changed || *at == index);
        let is_news = has_restarted || !self.recorded.get(&host).is_some_and(is_known);
        if is_news {
            self.recorded.insert(host, (index, rules.clone()));
        }
        is_news
    }
}

fn rules_of(image: &Image) -> Rules {
    // `mirror-progress` checks the ACLs that a mirror has copied.
    let acls = image.acls().iter().filter(|acl| !acl.name.starts_with(crate::tape::mirror::PREFIX));
    // The operation `requests` checks its own ACLs, users and quotas, which concern no client.
    let acls = acls.filter(|acl| !acl.name.starts_with(OWN_PREFIX));
    let acls = acls.map(|acl| (Rule::Acl(to_client_acl(acl)), 1));
    let mode = image.authorizer_mode().map(|mode| (Rule::Audit, u64::from(mode == Mode::Audit)));
    // Each byte of a salt is the number of its password.
    let users =
        image.users().iter().filter(|(user, ..)| *user != FIRST_USER && !user.starts_with(OWN_PREFIX));
    let users =
        users.map(|(user, _, credential)| (Rule::Password(user.to_owned()), u64::from(credential.salt[0])));
    let is_own = |name: Option<&str>| name.is_some_and(|name| name.starts_with(OWN_PREFIX));
    let quotas = image.quotas().iter().filter(|(entity, _)| !entity.parts().any(|(_, name)| is_own(name)));
    let rates = quotas.flat_map(|(_, rates)| rates.iter()).filter_map(|(kind, rate)| {
        let quota = Quota::ALL.into_iter().find(|quota| quota.key() == kind.key())?;
        Some((Rule::Quota(quota), (rate.get() * 1_000.0).round() as u64))
    });
    acls.chain(mode).chain(users).chain(rates).collect()
}

fn to_client_acl(acl: &norn_core::acl::Acl) -> Acl {
    let resource = Resource::ALL.into_iter().find(|resource| *resource as i8 == acl.resource_type.code());
    let operation = Operation::ALL.into_iter().find(|operation| *operation as i8 == acl.operation.code());
    let (resource, operation) = resource.zip(operation).expect("an ACL has the codes that a client has sent");
    Acl {
        resource,
        name: acl.name.clone(),
        is_prefix: acl.pattern == PatternType::Prefixed,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation,
        allows: acl.permission == Permission::Allow,
    }
}
