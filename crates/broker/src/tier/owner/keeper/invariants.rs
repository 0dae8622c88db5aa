//! What holds between two checks of the store. Only debug builds ask.

use super::{Keeper, CHECKS_AT_ONCE_MAX};

pub(super) fn check_keeper(keeper: &Keeper) {
    let context = &keeper.context;
    let tenure = keeper.tenure.as_ref().map(|tenure| tenure.epoch);
    assert!(
        keeper.checks_at_once <= CHECKS_AT_ONCE_MAX,
        "only a few checks follow each other without a pause"
    );
    assert!(tenure.is_none() || keeper.waiting_checks == 0, "a broker that awaits silence renews no lease");

    // Until the first lease, the standing may be that of a former store.
    let Some(written) = keeper.written else { return };
    assert!(written.renewal < keeper.lease.renewal, "each confirmed lease is followed by a higher one");
    assert!(written.epoch > 0, "a lease names its owner epoch");

    let Some(confirmation) = *context.standing.confirmation.borrow() else { return };
    if confirmation.is_provisional {
        return;
    }
    assert_eq!(tenure, Some(confirmation.epoch), "a broker changes the store only while it renews a lease");
    assert!(
        !confirmation.may_delete || keeper.is_fenced == Some(true) || context.settings.deletes_unfenced,
        "deletions need conditional puts, or the operator's permission"
    );
}
