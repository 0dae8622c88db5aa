//! The heartbeat interval of a member that waits for partitions. Clients take the interval from each response.

use std::time::Duration;

const SHORTEST: Duration = Duration::from_millis(100);

/// Returns the heartbeat interval for a member that has been waiting for partitions. Their owners learn of a revocation within
/// the `usual` interval, so the result stays short for that long. After that it grows, since an owner must be slow or gone.
pub(super) fn waiting_interval(waited: Duration, usual: Duration) -> Duration {
    let overdue = waited.saturating_sub(usual);
    (overdue / 4).max(SHORTEST).min(usual)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_short_while_owners_may_respond_and_never_above_the_usual_one() {
        let ms = Duration::from_millis;
        let cases =
            [(0, 5000, 100), (5200, 5000, 100), (9000, 5000, 1000), (60_000, 5000, 5000), (0, 20, 20)];
        for (waited, usual, expected) in cases {
            assert_eq!(waiting_interval(ms(waited), ms(usual)), ms(expected), "{waited} of {usual}");
        }
    }
}
