//! The checks for one response. This module performs no I/O.
//!
//! - `unsafe-refused`: an item that was invalid in every cluster state during its request is rejected.
//! - `admin-answer`: without a disruption, one of those states justifies each error. A valid item is therefore accepted.
//! - `admin-description`: a description matches one of the broker's states. Without a disruption, that state is not stale.
//! - `admin-effect`: the metadata changes as the responses say.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::time::Duration;

use norn_core::metadata::Image;
use norn_protocol::ErrorCode;
use norn_protocol::types::NodeId;

use super::draw::Notes;
use super::facts::Facts;
use super::witness::Seen;

pub const REFUSED: &str = "unsafe-refused";
pub const RESPONSE: &str = "admin-answer";
pub const DESCRIPTION: &str = "admin-description";
pub const EFFECT: &str = "admin-effect";

/// The errors after which a request may have taken effect, or still may.
const UNCERTAIN: [ErrorCode; 8] = [
    ErrorCode::RequestTimedOut,
    ErrorCode::NotController,
    ErrorCode::NotCoordinator,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::KafkaStorageError,
    ErrorCode::UnknownServerError,
];

/// The valid responses to one item of a request, in one cluster state. An item with several defects may get the error of any of
/// them.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    is_invalid: bool,
    errors: Vec<ErrorCode>,
    takes_any_error: bool,
}

impl Expected {
    pub fn valid() -> Self {
        Self::default()
    }

    /// With this defect the item must be refused.
    pub fn must(mut self, has_defect: bool, error: ErrorCode) -> Self {
        self.is_invalid |= has_defect;
        self.may(has_defect, error)
    }

    /// Under this condition the item may be refused.
    pub fn may(mut self, condition: bool, error: ErrorCode) -> Self {
        if condition {
            self.errors.push(error);
        }
        self
    }

    /// With this defect the item must be refused, with any error.
    pub fn must_fail(mut self, has_defect: bool) -> Self {
        self.is_invalid |= has_defect;
        self.may_fail(has_defect)
    }

    pub fn may_fail(mut self, condition: bool) -> Self {
        self.takes_any_error |= condition;
        self
    }

    fn allows(&self, code: i16) -> bool {
        if code == 0 {
            return !self.is_invalid;
        }
        self.takes_any_error || self.errors.iter().any(|error| error.code() == code)
    }
}

/// A failed check.
pub struct Flaw {
    pub check: &'static str,
    pub detail: String,
    /// Whether a disruption during the round makes the failure tolerable.
    pub is_tolerable: bool,
}

/// One response, with the context that is needed to check it.
#[derive(Default)]
pub struct Case {
    pub version: i16,
    /// The broker that has answered.
    pub node: NodeId,
    pub seen: Seen,
    /// The metadata index that a description must include. Zero for an API that responds without consulting the quorum.
    pub current_from: u64,
    /// Without a disruption, all work that a broker began before this time had completed when the request was sent.
    pub complete_before: Duration,
    pub facts: Facts,
    pub notes: Notes,
    /// Whether the response depends on states that the witness does not record, so that any failure is tolerated during a
    /// disruption.
    pub is_tolerable: bool,
    /// Whether any item has an unknown outcome.
    pub is_uncertain: bool,
    pub flaws: Vec<Flaw>,
}

impl Case {
    /// Checks the error code of an item. Returns whether the item was accepted.
    pub fn expect(&mut self, item: impl Display, code: i16, rule: impl Fn(&Image) -> Expected) -> bool {
        self.is_uncertain |= UNCERTAIN.iter().any(|error| error.code() == code);
        let states = self.seen.newest.iter().chain(&self.seen.images);
        let expected: Vec<Expected> = states.map(|image| rule(image.as_ref())).collect();
        if !expected.iter().any(|expected| expected.allows(code)) {
            let errors = &expected[0].errors;
            if code == 0 {
                self.report(
                    REFUSED,
                    format!("{item} was accepted, but should have failed with one of {errors:?}"),
                );
            } else {
                let detail =
                    format!("{item} failed with error {code}, but the only valid errors are {errors:?}");
                self.flaws.push(Flaw { check: RESPONSE, detail, is_tolerable: true });
            }
        }
        code == 0
    }

    /// Checks the error code of a valid item.
    pub fn expect_success(&mut self, item: impl Display, code: i16) -> bool {
        self.expect(item, code, |_| Expected::valid())
    }

    /// Compares a description with those that the broker's images give.
    pub fn agree<T: PartialEq + Debug>(&mut self, what: &str, found: T, describe: impl Fn(&Image) -> T) {
        let fitting = self.seen.images.iter().rfind(|image| describe(image) == found);
        match fitting.map(|image| image.applied()) {
            Some(applied) if applied >= self.current_from => {}
            Some(applied) => {
                let current = self.current_from;
                let detail = format!(
                    "{what}: the response is stale: it reflects metadata entry {applied}, but entry \
                     {current} was already committed"
                );
                self.flaws.push(Flaw { check: DESCRIPTION, detail, is_tolerable: true });
            }
            None => {
                let known = describe(self.seen.images.last().expect("a broker has an image"));
                self.equal(what, found, known);
            }
        }
    }

    /// Compares a part of the response with its only right value, and returns whether they are equal.
    pub fn equal<T: PartialEq + Debug>(&mut self, what: &str, found: T, known: T) -> bool {
        self.among(what, found, &[known])
    }

    pub fn among<T: PartialEq + Debug>(&mut self, what: &str, found: T, known: &[T]) -> bool {
        let fits = known.contains(&found);
        if !fits {
            self.report(
                DESCRIPTION,
                format!("{what}: the response has {found:?}, but the simulator expected {known:?}"),
            );
        }
        fits
    }

    /// Requires a result for each item, in their order.
    pub fn responds_to_each<T: PartialEq + Debug>(
        &mut self,
        results: impl Iterator<Item = T>,
        items: impl IntoIterator<Item = T>,
    ) {
        self.equal("the items of the response", results.collect::<Vec<_>>(), items.into_iter().collect());
    }

    /// Checks a paged listing from several coordinators. `sources` has each coordinator's entries at each time it was queried.
    pub fn lists(&mut self, found: &[String], sources: &[Vec<BTreeSet<String>>]) {
        for (position, entry) in found.iter().enumerate() {
            if found[..position].contains(entry) {
                self.report(DESCRIPTION, format!("{entry} is listed twice"));
            } else if !sources.iter().flatten().any(|state| state.contains(entry)) {
                self.report(DESCRIPTION, format!("{entry} is listed, but the filters select {sources:?}"));
            }
        }
        for states in sources {
            let is_missing =
                |entry: &&String| !found.contains(entry) && states.iter().all(|state| state.contains(*entry));
            // A coordinator that ends between two pages is left out.
            if let Some(entry) = states.iter().flatten().find(is_missing) {
                self.flaws.push(Flaw {
                    check: DESCRIPTION,
                    detail: format!("{entry} is missing from the listing"),
                    is_tolerable: true,
                });
            }
        }
    }

    pub fn report(&mut self, check: &'static str, detail: String) {
        self.flaws.push(Flaw { check, detail, is_tolerable: self.is_tolerable });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// The checks that fail, and whether each is tolerated during a disruption.
    fn flaws<T>(check: impl FnOnce(&mut Case) -> T) -> Vec<(&'static str, bool)> {
        let seen = Seen { images: vec![Arc::default()], ..Seen::default() };
        let mut case = Case { seen, ..Case::default() };
        check(&mut case);
        case.flaws.iter().map(|flaw| (flaw.check, flaw.is_tolerable)).collect()
    }

    #[test]
    fn an_invalid_item_needs_its_error_and_no_disruption_explains_its_acceptance() {
        let error = ErrorCode::InvalidConfig;
        let response = |code| flaws(|case| case.expect("a", code, |_| Expected::valid().must(true, error)));
        assert!(response(error.code()).is_empty());
        assert_eq!(response(0), [(REFUSED, false)]);
        assert_eq!(response(ErrorCode::InvalidRequest.code()), [(RESPONSE, true)]);
    }

    #[test]
    fn only_a_disruption_explains_the_refusal_of_a_valid_item() {
        assert!(flaws(|case| case.expect_success("a", 0)).is_empty());
        assert_eq!(
            flaws(|case| case.expect_success("a", ErrorCode::RequestTimedOut.code())),
            [(RESPONSE, true)]
        );
    }

    #[test]
    fn a_description_fits_an_image_that_is_not_outdated() {
        assert!(flaws(|case| case.agree("topics", 0, Image::topic_count)).is_empty());
        assert_eq!(flaws(|case| case.agree("topics", 1, Image::topic_count)), [(DESCRIPTION, false)]);
        let outdated = flaws(|case| {
            case.current_from = 1;
            case.agree("topics", 0, Image::topic_count);
        });
        assert_eq!(outdated, [(DESCRIPTION, true)]);
    }

    #[test]
    fn a_listing_has_each_lasting_entry_once_and_no_unknown_one() {
        let state = |letters: &str| letters.chars().map(String::from).collect::<BTreeSet<_>>();
        let sources = [vec![state("a"), state("ab")]];
        let count = |letters: &str| {
            let found: Vec<_> = letters.chars().map(String::from).collect();
            flaws(|case| case.lists(&found, &sources)).len()
        };
        assert_eq!(["a", "ab", "b", "aa", "ac"].map(count), [0, 0, 1, 1, 1]);
    }
}
