//! The authorizer of a broker: its settings together with the ACLs of its latest image.
//!
//! The broker that receives a request authorizes it. Other nodes, and the broker's own use of internal topics, need no ACL.
//! The settings of the other brokers limit what this broker allows, by the rules of [`norn_core::acl::Agreement`].

use std::{fmt, sync::Arc};

use norn_config::Config;
use norn_core::{
    acl::{Authorization, Caller, Explanation, Mode, Policy, Principal, Question, Reason, Resource},
    metadata::Image,
};
use norn_protocol::types::NodeId;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::MetricType,
};
use tokio::sync::watch;
use tracing::warn;

use super::audit::{Audit, AuditCounts};
use crate::{controller::Controller, metrics::encode_gauges};

pub struct Authorizer {
    own: OwnSettings,
    pub controller: Controller,
    pub audit: Arc<Audit>,
}

/// The settings that say, together with an image, how this broker applies ACLs.
#[derive(Clone, Debug)]
struct OwnSettings {
    node: NodeId,
    settings: Authorization,
}

impl OwnSettings {
    fn mode(&self, image: &Image) -> Option<Mode> {
        image.authorizer_agreement().mode(&self.settings, image.authorizer_mode())
    }

    fn policy<'a>(&'a self, image: &'a Image) -> &'a Policy {
        image.authorizer_agreement().policy(self.node, &self.settings)
    }

    /// Returns the settings with which this broker would allow more than it does under this image.
    fn overruled(&self, image: &Image) -> Vec<&'static str> {
        let Authorization { mode, policy, .. } = &self.settings;
        let Some(applied_mode) = self.mode(image) else { return vec![] };
        let applied = self.policy(image);
        let is_audit_lost =
            *mode == Some(Mode::Audit) && applied_mode == Mode::Enforce && image.authorizer_mode().is_none();
        let settings = [
            ("authorizer.class.name", mode.is_none()),
            ("authorizer.mode", is_audit_lost),
            ("super.users", !policy.super_users.is_subset(&applied.super_users)),
            ("allow.everyone.if.no.acl.found", policy.allow_if_no_acl && !applied.allow_if_no_acl),
        ];
        settings.into_iter().filter(|(_, is_overruled)| *is_overruled).map(|(name, _)| name).collect()
    }
}

impl Authorizer {
    /// Creates the authorizer. The image of `controller` is at least as new as this broker's registration, so it has all earlier
    /// ACLs (KAFKA-13649).
    pub fn new(config: &Config, controller: Controller, audit: Arc<Audit>) -> Authorizer {
        let own = OwnSettings { node: controller.node(), settings: config.authorization() };
        if config.is_broker() {
            warn_at_startup(&own, &controller.image());
        }
        Authorizer { own, controller, audit }
    }

    /// Whether denials are enforced or only logged under this image; `None` if nothing is denied.
    pub fn mode(&self, image: &Image) -> Option<Mode> {
        self.own.mode(image)
    }

    /// The super users and the default decision under this image.
    pub fn policy<'a>(&'a self, image: &'a Image) -> &'a Policy {
        self.own.policy(image)
    }

    /// Whether this broker authorizes requests.
    pub fn is_on(&self) -> bool {
        self.mode(&self.controller.image()).is_some()
    }

    /// Whether ACLs apply to this principal.
    pub fn restricts(&self, principal: &Principal) -> bool {
        let image = self.controller.image();
        self.mode(&image).is_some() && !self.policy(&image).super_users.contains(principal)
    }

    /// Answers `norn acl check` by the current ACLs.
    pub async fn explain(&self, principal: &Principal, question: &Question) -> Explanation {
        let image = self.controller.catch_up().await;
        let Some(mode) = self.mode(&image) else {
            return Explanation { allowed: true, reason: Reason::NoAuthorizer, mode: Mode::default() };
        };
        let caller = Caller { principal, address: question.host };
        let resource = Resource { kind: question.resource_type, name: &question.name };
        let decision = self.policy(&image).decide(image.acls(), caller, question.operation, resource);
        Explanation { allowed: decision.is_allowed(), reason: decision.into(), mode }
    }

    pub fn metrics(&self) -> impl Collector + use<> {
        AuthorizerMetrics {
            own: self.own.clone(),
            images: self.controller.images(),
            counts: self.audit.counts.clone(),
        }
    }
}

fn warn_at_startup(own: &OwnSettings, image: &Image) {
    match own.mode(image) {
        Some(Mode::Audit) => {
            warn!(
                "authorizer.mode=audit: denials are only logged, so every client may read and write all topics"
            );
        }
        None if !image.acls().is_empty() => {
            warn!("the cluster has ACLs, and this broker ignores them: authorizer.class.name is not set");
        }
        _ => {}
    }
    for setting in own.overruled(image) {
        warn!(
            "{setting} would allow more on this broker than on the others, so their stricter value applies: give \
             all brokers the same value. This is expected during a rolling restart that changes the setting"
        );
    }
}

struct AuthorizerMetrics {
    own: OwnSettings,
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
        let is_in = |mode| i64::from(self.own.mode(&image) == Some(mode));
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
            (
                "norn_authorizer_overruled_settings",
                "Number of this broker's authorizer settings that do not apply because the other brokers are stricter",
                self.own.overruled(&image).len() as i64,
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
