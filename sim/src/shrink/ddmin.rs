//! Delta debugging (Zeller, Hildebrandt: "Simplifying and Isolating Failure-Inducing Input", 2002).

/// Removes as many items of `0..count` as possible, and returns the others. `first_failing` receives several sets of
/// items to keep, and returns the first set that still fails.
///
/// No single remaining item can be removed, provided that `first_failing` is deterministic.
///
/// Unlike in the paper, a pass continues after a removal instead of starting over, so its cost is linear. A pass starts with the
/// last items: removing late faults leaves the run unchanged up to their time, so even a failure that needs an exact schedule is
/// preserved.
pub fn minimise(count: usize, mut first_failing: impl FnMut(&[Vec<usize>]) -> Option<usize>) -> Vec<usize> {
    let mut kept: Vec<usize> = (0..count).collect();
    let mut size = count;
    while !kept.is_empty() {
        let before = kept.len();
        let mut untried = kept.len();
        while untried > 0 {
            let parts = (1..=untried).rev().step_by(size).map(|end| end.saturating_sub(size)..end);
            let (starts, mut candidates): (Vec<_>, Vec<_>) =
                parts.map(|part| (part.start, [&kept[..part.start], &kept[part.end..]].concat())).unzip();
            let Some(found) = first_failing(&candidates) else { break };
            kept = candidates.swap_remove(found);
            untried = starts[found];
        }
        if size == 1 && kept.len() == before {
            break;
        }
        size = size.min(kept.len()).div_ceil(2);
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The remaining items if the sets fail for which `fails` holds, and the number of sets tried.
    fn left(count: usize, fails: impl Fn(&[usize]) -> bool) -> (Vec<usize>, usize) {
        let mut tried = 0;
        let kept = minimise(count, |candidates| {
            candidates.iter().inspect(|_| tried += 1).position(|kept| fails(kept))
        });
        (kept, tried)
    }

    #[test]
    fn only_the_needed_items_remain() {
        for needed in [vec![0], vec![99], vec![3, 77], vec![10, 11, 12, 50, 98]] {
            let (kept, tried) = left(100, |kept| needed.iter().all(|item| kept.contains(item)));
            assert_eq!(kept, needed);
            assert!(tried < 70, "{tried} sets were tried for {needed:?}");
        }
        assert_eq!(left(100, |_| true), (vec![], 1));
        assert_eq!(left(0, |_| true), (vec![], 0));
        assert_eq!(left(1, |kept| kept.len() == 1), (vec![0], 1));
    }

    #[test]
    fn no_single_remaining_item_can_be_removed() {
        // Any three multiples of 7 fail, whatever other items there are.
        let fails = |kept: &[usize]| kept.iter().filter(|item| *item % 7 == 0).count() >= 3;
        let (kept, _) = left(60, fails);
        assert_eq!(kept.len(), 3);
        assert!(fails(&kept));
    }

    #[test]
    fn a_failure_that_needs_its_whole_past_loses_its_future_quickly() {
        let (kept, tried) = left(64, |kept| kept.starts_with(&[0, 1, 2, 3, 4]));
        assert_eq!(kept, [0, 1, 2, 3, 4]);
        assert!(tried < 25, "{tried} sets were tried");
    }

    #[test]
    fn nothing_is_removed_if_no_subset_fails() {
        assert_eq!(left(9, |_| false).0, (0..9).collect::<Vec<_>>());
    }
}
