//! Invariants that hold between two checks of the store. Only debug builds check them.

use super::{CHECKS_AT_ONCE_MAX, Keeper};

pub(super) fn check_keeper(keeper: &Keeper) {
    let context = &keeper.context;
    let tenure = keeper.tenure.as_ref().map(|tenure| tenure.epoch);
    assert!(
        keeper.checks_at_once <= CHECKS_AT_ONCE_MAX,
        "the number of consecutive checks without a pause must stay within its limit"
    );
    assert!(tenure.is_none() || keeper.waiting_checks == 0, "a broker that awaits silence renews no lease");

    // Until the first lease is written, the ownership status may still refer to a previous store.
    let Some(written) = keeper.written else { return };
    assert!(
        written.renewal < keeper.lease.renewal,
        "the next lease renewal must have a higher number than the last confirmed one"
    );
    assert!(written.epoch > 0, "a written lease must have an owner epoch");

    let Some(confirmation) = *context.owner_status.confirmation.borrow() else { return };
    if confirmation.is_provisional {
        return;
    }
    assert_eq!(
        tenure,
        Some(confirmation.epoch),
        "a broker may modify the store only while it renews a lease"
    );
    assert!(
        !confirmation.may_delete || keeper.is_fenced == Some(true) || context.settings.deletes_unfenced,
        "deletions need conditional puts, or the operator's permission"
    );
}
