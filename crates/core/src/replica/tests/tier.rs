//! What an elected replica does with a log that does not continue the tier.

use super::*;
use crate::metadata::Tier;

const EPOCH: LeaderEpoch = LeaderEpoch(5);

/// Elects a replica whose log ends at `log_end`, with a tier that ends at 8.
fn elect(log_end: i64, adopted_end: i64) -> (Node, Option<Action>) {
    let mut node = Node::new(sync(), log_end);
    let election = partition(Some(1), EPOCH.0, 0, &[1], &[1]);
    let Event::Assigned(partition) = election else { unreachable!() };
    let tier = Tier { end: Offset(8), adopted_end: Offset(adopted_end), ..Tier::default() };
    let actions = node.step(Event::ElectedWithTier { partition, tier: Box::new(tier) });
    let action =
        actions.into_iter().find(|action| matches!(action, Action::Pad { .. } | Action::Restart { .. }));
    (node, action)
}

#[test]
fn only_a_log_with_records_before_adopted_ones_is_padded() {
    let pad = Some(Action::Pad { end: Offset(8), epoch: EPOCH });
    let restart = Some(Action::Restart { start: Offset(8), lost: 0 });
    assert_eq!(elect(5, 8).1, pad);
    assert_eq!(elect(8, 8).1, None);
    assert_eq!(elect(0, 8).1, restart);
    assert_eq!(elect(5, 0).1, restart);
    assert_eq!(elect(5, 6).1, restart, "the log lacks this cluster's own records too");
}

#[test]
fn the_epoch_starts_after_the_padding() {
    let (mut node, _) = elect(5, 8);
    assert_eq!(node.replica.leads_in(), None);

    let actions = node.step(Event::Appended { end: Offset(8) });
    assert_eq!(actions[0], Action::StartEpoch { epoch: EPOCH, start: Offset(8) });
    assert_eq!(node.replica.bounds().start, Offset(0));
}
