//! Authorizes the operations of one request.
//!
//! Each decision reads the latest local metadata image. That image may lag behind a newly granted ACL, and clients treat a denial
//! as final. So before a request is first denied a named resource, it waits for the image to catch up with the controller.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use kafka_protocol::{messages::ApiKey, protocol::StrBytes};
use norn_core::{
    acl::{
        Acls, Agreement, Caller, Decision, Mode, OPERATIONS_NOT_REQUESTED, Operation, Principal, Resource,
        ResourceType,
    },
    controller::Failure,
    metadata::Image,
};
use norn_env::sync::Mutex;
use norn_node::security::{audit::Denial, authorizer::Authorizer};
use norn_protocol::{ErrorCode, request::RequestHead};

use crate::api::Yielder;

/// The authorization context of one request, shared by its clones. The default permits everything, as for a super user or without
/// an authorizer.
#[derive(Clone, Default)]
pub(crate) struct Access(Option<Arc<Restricted>>);

struct Restricted {
    authorizer: Arc<Authorizer>,
    principal: Principal,
    peer: SocketAddr,
    key: i16,
    client_id: Option<StrBytes>,
    has_caught_up: AtomicBool,
    /// The permissions granted to the request so far. `None` unless it [may wait for its turn](waits_for_turn).
    grants: Option<Mutex<Vec<Grant>>>,
}

/// A [`Need`] that has been met, with its own copy of the resource's name.
struct Grant {
    need: Need<'static>,
    name: Box<str>,
}

/// The permissions that a pending reply depends on, kept so that they can be checked again.
pub(in crate::api) struct Grants {
    access: Access,
    /// The rules that applied when the request arrived.
    rules: Option<Rules>,
    all: Vec<Grant>,
}

impl Grants {
    /// Returns whether the current ACLs still grant every permission that the request was granted.
    pub async fn hold(&self) -> bool {
        let Some(restricted) = &self.access.0 else { return true };
        if self.access.rules() == self.rules {
            return true;
        }

        let image = restricted.authorizer.controller.image();
        let mut yielder = Yielder::default();
        for Grant { need, name } in &self.all {
            yielder.tick().await;
            let need = Need { resource: Resource { kind: need.resource.kind, name }, ..*need };
            if (need.is_strict || restricted.is_enforced(&image)) && !restricted.is_granted_in(&image, need) {
                return false;
            }
        }
        true
    }
}

/// Returns whether a request of this API may have to wait for the connection's earlier responses before it acts or reads. Produce
/// acts on arrival, and the other APIs listed here recheck their ACLs themselves.
fn waits_for_turn(key: i16) -> bool {
    use ApiKey::{Fetch, JoinGroup, Produce, ShareFetch, SyncGroup};
    !matches!(ApiKey::try_from(key), Ok(Produce | Fetch | ShareFetch | JoinGroup | SyncGroup))
}

/// A permission that a request requires: an operation on a resource.
#[derive(Clone, Copy)]
pub(in crate::api) struct Need<'a> {
    operation: Operation,
    resource: Resource<'a>,
    alternative: Alternative,
    /// Whether a denial is enforced even in audit mode.
    is_strict: bool,
}

/// A permission that is accepted instead of the required one.
#[derive(Clone, Copy)]
pub(in crate::api) enum Alternative {
    None,
    OnCluster(Operation),
    WriteAnyTopic,
}

impl<'a> Need<'a> {
    pub fn new(operation: Operation, resource: Resource<'a>) -> Need<'a> {
        Need { operation, resource, alternative: Alternative::None, is_strict: false }
    }

    pub fn or(self, alternative: Alternative) -> Need<'a> {
        Need { alternative, ..self }
    }

    /// Enforces this permission even in audit mode. Used for changes that would let a client keep its access after audit mode
    /// ends.
    pub fn strict(self) -> Need<'a> {
        Need { is_strict: true, ..self }
    }
}

/// The names in a request that were denied.
#[derive(Default)]
pub(in crate::api) struct Denied(BTreeSet<String>);

impl Denied {
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

/// The ACLs and the authorizer settings of one metadata image. Equal rules give equal authorization decisions.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    acls: Arc<Acls>,
    mode: Option<Mode>,
    agreement: Arc<Agreement>,
}

impl PartialEq for Rules {
    fn eq(&self, other: &Rules) -> bool {
        Arc::ptr_eq(&self.acls, &other.acls) && self.mode == other.mode && self.agreement == other.agreement
    }
}

impl Access {
    pub(in crate::api) fn new(
        authorizer: &Arc<Authorizer>,
        principal: &Principal,
        peer: SocketAddr,
        head: &RequestHead,
    ) -> Access {
        Access(authorizer.restricts(principal).then(|| {
            Arc::new(Restricted {
                authorizer: authorizer.clone(),
                principal: principal.clone(),
                peer,
                key: head.key,
                client_id: head.client_id.clone(),
                has_caught_up: AtomicBool::new(false),
                grants: waits_for_turn(head.key).then(Mutex::default),
            })
        }))
    }

    /// Returns a copy for authorizing the same client long after the request. The copy holds no reference to the request's frame.
    pub(in crate::api) fn lasting(&self) -> Access {
        Access(self.0.as_deref().map(|Restricted { authorizer, principal, peer, key, .. }| {
            let authorizer = authorizer.clone();
            let principal = principal.clone();
            let has_caught_up = AtomicBool::new(true);
            Arc::new(Restricted {
                authorizer,
                principal,
                peer: *peer,
                key: *key,
                client_id: None,
                has_caught_up,
                grants: None,
            })
        }))
    }

    /// Takes the permissions granted to the request so far, if there are any. `rules` are the ACLs at the request's arrival.
    pub(in crate::api) fn take_grants(&self, rules: Option<Rules>) -> Option<Grants> {
        let grants = self.0.as_ref()?.grants.as_ref()?;
        let all = std::mem::take(&mut *grants.lock());
        if all.is_empty() {
            return None;
        }
        Some(Grants { access: self.lasting(), rules, all })
    }

    /// Whether anything can be denied.
    pub(in crate::api) fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// Authorizes an operation on a resource that the client has named, and logs a denial.
    pub(in crate::api) async fn check(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorCode> {
        self.require(Need::new(operation, resource)).await
    }

    /// Authorizes a [`Need`], in the same way as [`check`](Self::check).
    pub(in crate::api) async fn require(&self, need: Need<'_>) -> Result<(), ErrorCode> {
        let Some(restricted) = &self.0 else { return Ok(()) };
        if !restricted.is_granted(need) {
            // Boxed, so that the futures of all other requests stay small.
            Box::pin(restricted.deny(need)).await?;
        }
        restricted.note_grant(need);
        Ok(())
    }

    /// Returns whether the ACLs grant the permission, without logging. Like a denial, it waits for the metadata to catch up
    /// before it returns false.
    pub(in crate::api) async fn is_granted_now(&self, need: Need<'_>) -> bool {
        match &self.0 {
            Some(restricted) if !restricted.is_granted(need) => {
                restricted.is_granted_in(&*Box::pin(restricted.image_for_denial(need)).await, need)
            }
            _ => true,
        }
    }

    /// Authorizes each item, and returns the names of the denied ones.
    pub(in crate::api) async fn denied<T: Sync>(&self, items: &[T], need: fn(&T) -> Need<'_>) -> Denied {
        let mut denied = Denied::default();
        let mut yielder = Yielder::default();
        if self.is_restricted() {
            for item in items {
                yielder.tick().await;
                let need = need(item);
                if !denied.contains(need.resource.name) && self.require(need).await.is_err() {
                    denied.0.insert(need.resource.name.to_owned());
                }
            }
        }
        denied
    }

    /// Authorizes without waiting or logging. Used to filter listings and optional parts of a response.
    pub(in crate::api) fn permits(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.0.as_ref().is_none_or(|restricted| {
            let image = restricted.authorizer.controller.image();
            restricted.decide(&image, operation, resource).is_allowed() || !restricted.is_enforced(&image)
        })
    }

    /// The authorized operations in a response (KIP-430), if the client has asked for them.
    pub(in crate::api) fn operations(&self, is_requested: bool, resource: Resource<'_>) -> i32 {
        if !is_requested {
            OPERATIONS_NOT_REQUESTED
        } else if resource.kind == ResourceType::Cluster && !self.permits(Operation::Describe, resource) {
            0
        } else {
            resource.kind.operation_bits(|operation| self.permits(operation, resource))
        }
    }

    /// The current ACLs and mode, or `None` if nothing can be denied.
    pub(in crate::api) fn rules(&self) -> Option<Rules> {
        let authorizer = &self.0.as_ref()?.authorizer;
        let image = authorizer.controller.image();
        let agreement = image.authorizer_agreement().clone();
        Some(Rules { acls: image.acls().clone(), mode: authorizer.mode(&image), agreement })
    }

    /// Waits until the ACLs or the authorizer mode differ from `rules`.
    pub(in crate::api) async fn rules_changed(&self, rules: Option<&Rules>) {
        if let Some(restricted) = &self.0 {
            let mut images = restricted.authorizer.controller.images();
            loop {
                images.mark_unchanged();
                if self.rules().as_ref() != rules {
                    return;
                }
                if images.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }
}

impl Restricted {
    fn note_grant(&self, need: Need<'_>) {
        let Need { operation, resource, alternative, is_strict } = need;
        if let Some(grants) = &self.grants {
            let need = Need {
                operation,
                resource: Resource { kind: resource.kind, name: "" },
                alternative,
                is_strict,
            };
            grants.lock().push(Grant { need, name: resource.name.into() });
        }
    }

    fn caller(&self) -> Caller<'_> {
        Caller { principal: &self.principal, address: self.peer.ip() }
    }

    fn decide<'a>(&self, image: &'a Image, operation: Operation, resource: Resource<'_>) -> Decision<'a> {
        self.authorizer.policy(image).decide(image.acls(), self.caller(), operation, resource)
    }

    fn is_enforced(&self, image: &Image) -> bool {
        self.authorizer.mode(image) == Some(Mode::Enforce)
    }

    fn is_granted(&self, need: Need<'_>) -> bool {
        self.is_granted_in(&self.authorizer.controller.image(), need)
    }

    fn is_granted_in(&self, image: &Image, need: Need<'_>) -> bool {
        self.decide(image, need.operation, need.resource).is_allowed()
            || match need.alternative {
                Alternative::None => false,
                Alternative::OnCluster(operation) => {
                    self.decide(image, operation, Resource::CLUSTER).is_allowed()
                }
                Alternative::WriteAnyTopic => {
                    self.authorizer.policy(image).may_write_any_topic(image.acls(), self.caller())
                }
            }
    }

    /// Returns the image on which to base a denial. Waits for the metadata to catch up at most once per request, and not in audit
    /// mode, which must not slow clients down.
    async fn image_for_denial(&self, need: Need<'_>) -> Arc<Image> {
        let image = self.authorizer.controller.image();
        if (need.is_strict || self.is_enforced(&image)) && !self.has_caught_up.swap(true, Relaxed) {
            self.authorizer.controller.catch_up().await
        } else {
            image
        }
    }

    /// Denies the permission, unless the caught-up image grants it or the broker is in audit mode.
    async fn deny(&self, need: Need<'_>) -> Result<(), ErrorCode> {
        let image = self.image_for_denial(need).await;
        if self.is_granted_in(&image, need) {
            return Ok(());
        }

        let is_enforced = need.is_strict || self.is_enforced(&image);
        let api = ApiKey::try_from(self.key).map_or_else(|_| "Norn".to_owned(), |key| format!("{key:?}"));
        self.authorizer.audit.denial(&Denial {
            principal: &self.principal,
            peer: self.peer,
            client_id: self.client_id.as_deref().unwrap_or_default(),
            api: &api,
            operation: need.operation,
            resource: need.resource,
            reason: self.decide(&image, need.operation, need.resource).into(),
            is_enforced,
        });
        if is_enforced { Err(need.resource.kind.denial()) } else { Ok(()) }
    }
}

/// A denial with Kafka's message, for responses that have one.
pub(in crate::api) fn failure(code: ErrorCode) -> Failure {
    let subject = match code {
        ErrorCode::TopicAuthorizationFailed => "Topic",
        ErrorCode::GroupAuthorizationFailed => "Group",
        ErrorCode::TransactionalIdAuthorizationFailed => "Transactional Id",
        _ => "Cluster",
    };
    Failure { code, message: format!("{subject} authorization failed.") }
}
