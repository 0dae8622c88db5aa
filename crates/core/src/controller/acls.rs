//! Creates and deletes ACLs (Kafka's `AclControlManager`), and guards the mode of the authorizers.

use std::collections::BTreeSet;

use norn_protocol::ErrorCode;
use norn_protocol::types::NodeId;

use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Registration, Response};
use crate::acl::{ACLS_MAX, Acl, InvalidAcl, MODE_SETTING, Mode};
use crate::metadata::{Image, MirrorRecord, Record};

/// The reason why the controller rejects a request that concerns ACLs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AclError {
    #[error(transparent)]
    Invalid(#[from] InvalidAcl),
    #[error(
        "The cluster has {present} ACLs and would get {added} more; the maximum is {ACLS_MAX}. Replace \
         ACLs of single names with prefixed ones."
    )]
    TooMany { present: usize, added: usize },
    #[error("There is no such ACL.")]
    NotFound,
    #[error("{MODE_SETTING} can be set only for all brokers together.")]
    ModeOfOneBroker,
    #[error(
        "the cluster enforces ACLs, so broker {node} needs authorizer.class.name=\
         org.apache.kafka.metadata.authorizer.StandardAuthorizer and the super.users of the other brokers. To turn \
         ACLs off, first run `norn cluster config {MODE_SETTING}=audit` on a broker with that setting"
    )]
    NoAuthorizer { node: NodeId },
}

impl AclError {
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            AclError::Invalid(_) | AclError::ModeOfOneBroker => ErrorCode::InvalidRequest,
            AclError::TooMany { .. } => ErrorCode::PolicyViolation,
            AclError::NotFound => ErrorCode::ResourceNotFound,
            AclError::NoAuthorizer { .. } => ErrorCode::InvalidRegistration,
        }
    }
}

/// Atomically adds the ACLs that do not exist yet. An ALLOW ACL must not take effect without a DENY ACL of the same request.
pub(super) fn create(draft: &mut Draft<'_>, acls: Vec<Acl>) -> Result<Response, ControllerError> {
    let image = draft.image();
    for acl in &acls {
        acl.validate().map_err(AclError::from)?;
    }

    // An ACL that a mirror has copied becomes a local ACL, which remains when the source removes it.
    let copies = acls.iter().filter(|acl| image.mirror_of_acl(acl).is_some()).cloned();
    let mut records: Vec<_> =
        copies.map(|acl| Record::Mirror(MirrorRecord::Acl { acl, mirror: None })).collect();
    let new: BTreeSet<Acl> = acls.into_iter().filter(|acl| !image.acls().contains(acl)).collect();
    let present = image.acls().len();
    let added = new.len();
    if present + added > ACLS_MAX {
        return Err(AclError::TooMany { present, added }.into());
    }
    bounds::check_image(image, new.iter().map(Acl::bytes).sum())?;
    records.extend(new.into_iter().map(|acl| Record::Acl { acl, is_removed: false }));
    draft.write(&records)?;
    Ok(Response::Done)
}

/// Removes the ACLs together. The result of each says whether it existed.
pub(super) fn delete(draft: &mut Draft<'_>, acls: Vec<Acl>) -> Result<Response, ControllerError> {
    let mut existing = BTreeSet::new();
    let mut results: Vec<Result<(), Failure>> = Vec::with_capacity(acls.len());
    for acl in acls {
        if draft.image().acls().contains(&acl) {
            existing.insert(acl);
            results.push(Ok(()));
        } else {
            results.push(Err(ControllerError::from(AclError::NotFound).into()));
        }
    }

    let records: Vec<Record> =
        existing.into_iter().map(|acl| Record::Acl { acl, is_removed: true }).collect();
    draft.write(&records)?;
    Ok(Response::Items(results))
}

/// Checks a change of the mode for one broker, or for all where `node` is `None`.
pub(super) fn check_mode_change(node: Option<NodeId>) -> Result<(), ControllerError> {
    if node.is_some() {
        return Err(AclError::ModeOfOneBroker.into());
    }
    Ok(())
}

/// Rejects the registration of a broker without an authorizer, if the cluster enforces its ACLs.
pub(super) fn check_registration(image: &Image, requested: &Registration) -> Result<(), ControllerError> {
    if requested.lacks_authorizer && needs_authorizer(image, requested.node) {
        return Err(AclError::NoAuthorizer { node: requested.node }.into());
    }
    Ok(())
}

/// Returns whether a broker may register only with an authorizer. Its own previous registration counts, so that a cluster does not
/// open when its only broker loses the setting.
fn needs_authorizer(image: &Image, node: NodeId) -> bool {
    if let Some(mode) = image.authorizer_mode() {
        return mode == Mode::Enforce;
    }

    // Below feature level 9, brokers do not register their settings. A new broker must assume that they enforce. An existing
    // broker need not, because its cluster may have turned ACLs off without deleting them.
    let is_new = image.broker(node).is_none();
    let may_enforce = is_new && image.brokers().any(|broker| broker.authorization.is_none());
    !image.acls().is_empty() && (image.authorizer_agreement().is_enforcing() || may_enforce)
}
