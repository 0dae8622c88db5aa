//! The authorizer of a broker: its settings together with the ACLs of its latest image.
//!
//! The broker that receives a request authorizes it. Other nodes, and the broker's own use of internal topics, need no ACL.

use std::{fmt, sync::Arc};

use norn_core::{
    acl::{Caller, Explanation, Mode, Policy, Principal, Question, Reason, Resource},
    metadata::Image,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::MetricType,
};
use tokio::sync::watch;
use tracing::warn;

use super::audit::{Audit, AuditCounts};
use crate::{config::AclSettings, controller::Controller, metrics::encode_gauges};

pub(crate) struct Authorizer {
    switch: Switch,
    pub policy: Policy,
    pub controller: Controller,
    pub audit: Arc<Audit>,
}

/// The settings that say, together with an image, whether ACLs apply.
#[derive(Clone, Copy, Debug)]
struct Switch {
    enabled: bool,
    mode: Mode,
}

impl Switch {
    /// Returns the authorizer mode, or `None` without an authorizer. If the cluster's mode is enforcing, even a broker without an
    /// authorizer enforces ACLs, so that it does not stay open to everyone.
    fn mode(self, image: &Image) -> Option<Mode> {
        if self.enabled {
            Some(image.authorizer_mode().unwrap_or(self.mode))
        } else {
            image.authorizer_mode().filter(|mode| *mode == Mode::Enforce)
        }
    }
}

impl Authorizer {
    /// Creates the authorizer. The image of `controller` is at least as new as this broker's registration, so it has all earlier
    /// ACLs (KAFKA-13649).
    pub fn new(
        settings: &AclSettings,
        is_broker: bool,
        controller: Controller,
        audit: Arc<Audit>,
    ) -> Authorizer {
        let AclSettings { enabled, super_users, allow_if_no_acl, mode } = settings.clone();
        let switch = Switch { enabled, mode };
        let image = controller.image();
        match switch.mode(&image) {
            Some(Mode::Audit) if is_broker => {
                warn!(
                    "authorizer.mode=audit: denials are only logged, so every client may read and write \
                     all topics"
                );
            }
            None if is_broker && !image.acls().is_empty() => {
                warn!("the cluster has ACLs, and this broker ignores them: authorizer.class.name is not set");
            }
            _ => {}
        }
        Authorizer { switch, policy: Policy { super_users, allow_if_no_acl }, controller, audit }
    }

    /// Whether denials are enforced or only logged under this image; `None` if nothing is denied.
    pub fn mode(&self, image: &Image) -> Option<Mode> {
        self.switch.mode(image)
    }

    /// Whether this broker authorizes requests.
    pub fn is_on(&self) -> bool {
        self.switch.enabled || self.mode(&self.controller.image()).is_some()
    }

    /// Whether ACLs apply to this principal.
    pub fn restricts(&self, principal: &Principal) -> bool {
        self.is_on() && !self.policy.super_users.contains(principal)
    }

    /// Answers `norn acl check` by the current ACLs.
    pub async fn explain(&self, principal: &Principal, question: &Question) -> Explanation {
        let image = self.controller.catch_up().await;
        let Some(mode) = self.mode(&image) else {
            return Explanation { allowed: true, reason: Reason::NoAuthorizer, mode: Mode::default() };
        };
        let caller = Caller { principal, address: question.host };
        let resource = Resource { kind: question.resource_type, name: &question.name };
        let decision = self.policy.decide(image.acls(), caller, question.operation, resource);
        Explanation { allowed: decision.is_allowed(), reason: decision.into(), mode }
    }

    pub fn metrics(&self) -> impl Collector {
        AuthorizerMetrics {
            switch: self.switch,
            images: self.controller.images(),
            counts: self.audit.counts.clone(),
        }
    }
}

struct AuthorizerMetrics {
    switch: Switch,
    images: watch::Receiver<Arc<Image>>,
    counts: AuditCounts,
}

impl fmt::Debug for AuthorizerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthorizerMetrics").finish_non_exhaustive()
    }
}

impl Collector for AuthorizerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let image = self.images.borrow().clone();
        let is_in = |mode| i64::from(self.switch.mode(&image) == Some(mode));
        let gauges = [
            ("norn_acls", "Number of ACLs in the cluster", image.acls().len() as i64),
            (
                "norn_authorizer_enforcing",
                "1 if this broker rejects operations that the ACLs deny",
                is_in(Mode::Enforce),
            ),
            (
                "norn_authorizer_auditing",
                "1 if this broker only logs operations that the ACLs deny (audit mode)",
                is_in(Mode::Audit),
            ),
        ];
        encode_gauges(&mut encoder, gauges)?;

        let AuditCounts { denials, audited_denials, changes, dropped_lines } = &self.counts;
        let counters = [
            ("norn_authorization_denials", "Operations on a resource that were denied", denials),
            (
                "norn_authorization_audited_denials",
                "Operations that the ACLs deny but that were allowed because of audit mode",
                audited_denials,
            ),
            (
                "norn_security_changes",
                "Changes of users, ACLs, quotas and authorizer.mode through this broker",
                changes,
            ),
            (
                "norn_audit_dropped_lines",
                "Audit log lines that were dropped by the rate limit",
                dropped_lines,
            ),
        ];
        for (name, help, counter) in counters {
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}
