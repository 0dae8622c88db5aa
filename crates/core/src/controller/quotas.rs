//! Changes of client quotas.

use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use crate::metadata::Record;
use crate::quota::QuotaChange;

/// Changes the quotas of each entity for which the bounds allow it.
pub(super) fn alter_quotas(
    draft: &mut Draft<'_>,
    changes: &[QuotaChange],
) -> Result<Response, ControllerError> {
    Ok(Response::Items(changes.iter().map(|change| alter(draft, change).map_err(Failure::from)).collect()))
}

fn alter(draft: &mut Draft<'_>, change: &QuotaChange) -> Result<(), ControllerError> {
    let before = draft.image().quotas().get(&change.entity);
    let rates = change.applied_to(before);
    if rates == before {
        return Ok(());
    }
    if before.is_empty() {
        bounds::check_new_quota(draft.image(), &change.entity)?;
    }
    draft.write(&[Record::ClientQuota { entity: change.entity.clone(), rates }])
}
