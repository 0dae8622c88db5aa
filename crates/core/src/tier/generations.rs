//! Keeps the listing of leases short, however old the cluster is.
//!
//! Each renewal deletes a name. A versioned bucket keeps a delete marker for it, and a listing must skip all markers in its range.
//! The names of leases sort by their fencing tokens, so a listing can begin after the markers if the fencing token keeps rising. The upper bits of a
//! claim are therefore its *generation*, and the owner begins the next generation after a fixed number of renewals.
//!
//! A listing begins one generation below the committed fencing token, and misses no lease that matters:
//! - A generation begins only after all leases from before the present one are deleted.
//! - A broker that sees a fencing token above its own stops renewing. Its last confirmation expires long before the next generation ends.
//! - Rivals are recognised by higher fencing tokens and by owner epochs, whose names sort after the start.
//!
//! The names themselves are those of feature level 7, so every release that lists the whole folder sees the same leases.
//! Overwriting one name instead would hide the renewals from those releases, and would pile up versions under that name.

use super::{FencingToken, Lease, candidacy::is_announcement};

/// The number of renewals per broker in a generation. A listing skips at most twice as many delete markers per broker.
const RENEWALS_PER_GENERATION: u32 = 64;
/// The bits of a fencing token below its generation: 32 random bits, and 10 that count ordinary raises.
const GENERATION_SHIFT: u32 = 42;
/// No generation begins after this one, so that half of the counter remains for ordinary raises.
const GENERATION_MAX: u64 = u64::MAX >> (GENERATION_SHIFT + 1);

fn generation(fencing_token: FencingToken) -> u64 {
    fencing_token.0 >> GENERATION_SHIFT
}

/// The lowest claim of the generation before that of `fencing_token`.
fn previous_generation(fencing_token: FencingToken) -> FencingToken {
    FencingToken(generation(fencing_token).saturating_sub(1) << GENERATION_SHIFT)
}

/// The lowest claim of the generation after that of `fencing_token`, with a random lower half.
pub fn next_generation(fencing_token: FencingToken, random: u32) -> FencingToken {
    FencingToken(((generation(fencing_token) + 1) << GENERATION_SHIFT) | u64::from(random))
}

/// A name that sorts directly before those of the leases with this claim.
fn name_before(folder: &str, fencing_token: FencingToken) -> String {
    format!("{folder}/claim-{:016x}", fencing_token.0)
}

/// Returns the name of a probe's test object in a bucket. It sorts among the current leases, so that the owner removes one that
/// is left behind.
pub fn trial_name(folder: &str, committed: FencingToken, nonce: u64) -> String {
    if generation(committed) == 0 {
        return FencingToken::TRIAL.name(folder, nonce);
    }
    FencingToken::TRIAL.name(&name_before(folder, committed), nonce)
}

/// The fencing token of a lease, or of a cluster below feature level 7. An announcement says nothing of where the leases are.
pub fn fencing_token_of(name: &str) -> Option<FencingToken> {
    if Lease::of_name(name).is_some_and(|lease| is_announcement(&lease)) {
        return None;
    }
    FencingToken::of_name(name).filter(|fencing_token| *fencing_token != FencingToken::TRIAL)
}

/// One process's view of the lease generations in a bucket.
#[derive(Debug, Default)]
pub struct Generations {
    /// The lowest claim that the next listing must include. `None` before the first listing.
    start: Option<FencingToken>,
    /// The lowest claim in the last listing.
    oldest: Option<FencingToken>,
    /// The generation of this process's last lease, and the number of its renewals in it.
    generation: u64,
    renewals: u32,
}

impl Generations {
    /// The name after which the next listing begins, or `None` for the whole folder. If that listing has no fencing token, the caller lists
    /// the whole folder too: the fencing token may have risen while the store was full.
    pub fn start_after(&self, folder: &str, committed: FencingToken) -> Option<String> {
        let start = self.start.unwrap_or(previous_generation(committed));
        (start > FencingToken::TRIAL).then(|| name_before(folder, start))
    }

    /// Records the result of a listing. A lease stays within later listings until it is deleted.
    pub fn listed(&mut self, names: &[String]) {
        let fencing_tokens = || names.iter().filter_map(|name| fencing_token_of(name));
        let newest = fencing_tokens().max().unwrap_or_default();
        self.oldest = fencing_tokens().min();
        self.start = Some(previous_generation(newest).min(self.oldest.unwrap_or_default()));
        for announcement in names.iter().filter_map(|name| Lease::of_name(name)).filter(is_announcement) {
            self.include(announcement.fencing_token);
        }
    }

    /// Makes the next listing include this claim. A cluster from a backup announces itself with a fencing token of an old generation.
    pub fn include(&mut self, fencing_token: FencingToken) {
        self.start = self.start.map(|start| start.min(fencing_token));
    }

    /// Records that this process puts a lease with this claim.
    pub fn renewing(&mut self, fencing_token: FencingToken) {
        self.include(fencing_token);
        if self.generation != generation(fencing_token) {
            self.generation = generation(fencing_token);
            self.renewals = 0;
        }
        self.renewals = self.renewals.saturating_add(1);
    }

    /// Whether the owner should commit the [`next_generation`] of its fencing token.
    pub fn is_next_due(&self, committed: FencingToken) -> bool {
        let present = generation(committed);
        let has_lasted = self.generation == present && self.renewals >= RENEWALS_PER_GENERATION;
        let has_no_older_lease = self.oldest.is_some_and(|oldest| generation(oldest) == present);
        has_lasted && has_no_older_lease && present < GENERATION_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use super::*;
    use crate::tier::{OwnerEpoch, closed_name, marker_name, reopened_name};

    const FOLDER: &str = "c/store-1";

    fn lease(fencing_token: FencingToken, holder: u64, renewal: u64) -> String {
        Lease { fencing_token, epoch: 1, renewal, ..Lease::new(holder, Duration::from_secs(30)) }.name(FOLDER)
    }

    fn in_generation(generation: u64) -> FencingToken {
        FencingToken((generation << GENERATION_SHIFT) + 7)
    }

    #[test]
    fn a_listing_has_each_lease_and_skips_a_bounded_number_of_deleted_names() {
        let mut committed = FencingToken(1);
        let mut brokers: [Generations; 3] = Default::default();
        let mut leases = vec![String::new(); brokers.len()];
        let mut deleted = BTreeSet::new();
        let deleted_max = 2 * (RENEWALS_PER_GENERATION as usize + 1) * brokers.len();
        for renewal in 0..600 {
            for (holder, broker) in brokers.iter_mut().enumerate() {
                if broker.is_next_due(committed) {
                    committed = next_generation(committed, 5);
                }
                broker.renewing(committed);
                let next = lease(committed, holder as u64, renewal);
                deleted.insert(std::mem::replace(&mut leases[holder], next));

                let restarted = Generations::default();
                for reader in [&*broker, &restarted] {
                    let after = reader.start_after(FOLDER, committed).unwrap_or_default();
                    assert!(leases.iter().all(|name| *name >= after));
                    assert!(deleted.range(after..).count() <= deleted_max);
                }
                broker.listed(&leases);
            }
        }
        assert_eq!(generation(committed), 9);
    }

    #[test]
    fn no_generation_begins_while_a_lease_of_an_older_one_exists() {
        let committed = in_generation(5);
        let mut generations = Generations::default();
        for _ in 0..RENEWALS_PER_GENERATION {
            generations.renewing(committed);
        }
        let old = lease(in_generation(1), 2, 0);
        generations.listed(&[old.clone(), lease(committed, 1, 0)]);
        assert!(!generations.is_next_due(committed));
        assert!(generations.start_after(FOLDER, committed) < Some(old));

        generations.listed(&[lease(committed, 1, 0)]);
        assert!(generations.is_next_due(committed));
    }

    #[test]
    fn an_announcement_with_an_old_fencing_token_is_listed_until_it_is_deleted() {
        let old = in_generation(2);
        let announcement =
            Lease { fencing_token: old, ..Lease::new(2, Duration::from_secs(30)) }.name(FOLDER);
        let present = lease(in_generation(5), 1, 0);
        let mut generations = Generations::default();
        generations.listed(&[announcement.clone(), present.clone()]);
        assert!(generations.start_after(FOLDER, old) < Some(announcement.clone()));

        generations.listed(&[present]);
        assert!(generations.start_after(FOLDER, old) > Some(announcement));
    }

    #[test]
    fn a_listing_includes_the_own_lease_and_all_other_kinds_of_names() {
        let committed = in_generation(5);
        let mut generations = Generations::default();
        generations.listed(&[lease(committed, 1, 0)]);
        let after = generations.start_after(FOLDER, committed).unwrap();
        let trial = trial_name(FOLDER, committed, 3);
        assert_eq!(FencingToken::of_name(&trial), Some(FencingToken::TRIAL));
        let epoch = OwnerEpoch::new(1, 1).name(FOLDER);
        for name in [marker_name(FOLDER), closed_name(FOLDER), reopened_name(FOLDER, 1), epoch, trial] {
            assert!(name > after, "{name}");
        }

        let stale = in_generation(2);
        generations.renewing(stale);
        assert!(generations.start_after(FOLDER, committed) < Some(lease(stale, 2, 0)));
        generations.listed(&[marker_name(FOLDER)]);
        assert_eq!(generations.start_after(FOLDER, committed), None);
    }
}
