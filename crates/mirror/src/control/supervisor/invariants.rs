//! After each round, a supervisor's memory, its report and its health agree with the round's findings. Only debug builds check this.

use std::sync::Arc;

use norn_core::{metadata::Image, mirror::incompatibility::IncompatibilityKind};
use norn_env::clock::{self, Instant};

use super::{Coverage, Findings, LASTING_WARNINGS_SHOWN, Supervisor, round};

/// A longer list of incompatibilities is not checked, since a report may lack some of them.
const INCOMPATIBILITIES_MAX: usize = 64;

impl Supervisor {
    /// Checks the invariants. `image` must have been read before the findings were published.
    pub(super) fn check_invariants(&self, image: &Arc<Image>, findings: &Findings, began: Instant) {
        if !Arc::ptr_eq(image, &self.mirrors.controller.image()) {
            return;
        }

        self.check_memory(image, findings, began);
        self.check_health(findings, began);
        if self.incompatibilities.iter().count() <= INCOMPATIBILITIES_MAX {
            self.check_incompatibilities(image, findings);
            self.check_report(findings);
        }
    }

    fn check_memory(&self, image: &Image, findings: &Findings, began: Instant) {
        let name = &self.mirror.name;
        for id in self.memory.trackers.keys() {
            let is_copy = image.topic(*id).is_some_and(|topic| topic.mirrored().is_some());
            assert!(is_copy, "only mirrored topics may be tracked");
        }
        for id in self.memory.report.source_ends.keys().chain(&self.logged_halts) {
            assert!(image.topic(*id).is_some(), "a deleted topic must not be tracked");
        }
        for (topic, origin) in image.topics_of_mirror(name) {
            assert!(origin.halt().is_none() || self.logged_halts.contains(&topic.id), "a halt is logged");
        }

        let is_failing = findings.has_errors() && !image.mirror_is_promoted(name);
        assert_eq!(
            self.failing_since.is_some(),
            is_failing,
            "the failure start time must be set exactly while the mirror is failing"
        );
        assert!(self.coverage != Coverage::Pending, "commands may wait only for the first round");
        assert!(
            self.coverage != Coverage::Complete || self.memory.contact_at.is_some(),
            "coverage must not be complete before the source has been read"
        );
        if !findings.has_errors() {
            assert!(
                self.memory.contact_at >= Some(began),
                "a successful round must update the time of the last contact"
            );
            assert!(self.coverage == Coverage::Complete, "a successful round finds all differences");
            assert!(!self.brokers.is_empty(), "the list of the source's brokers must not be empty");
            assert_eq!(
                self.unhealthy_since.is_none(),
                findings.health_issues().is_empty(),
                "health issues must have a start time exactly while they exist"
            );
        }
    }

    fn check_incompatibilities(&self, image: &Image, findings: &Findings) {
        let found = findings.incompatibilities();
        for incompatibility in &found {
            let name = &incompatibility.name;
            let may_be_past = incompatibility
                .topics
                .iter()
                .any(|topic| image.mirror_has_promoted(&self.mirror.name, topic));
            assert!(may_be_past || self.incompatibilities.contains(name), "the difference {name} is listed");
        }
        for listed in self
            .incompatibilities
            .iter()
            .filter(|listed| listed.kind() != IncompatibilityKind::Records.word())
        {
            let is_found = found.iter().any(|incompatibility| incompatibility.name == listed.name);
            assert!(
                is_found || findings.has_errors(),
                "a difference must be removed once its cause is gone: {listed:?}"
            );
        }
    }

    fn check_report(&self, findings: &Findings) {
        let Some(reply) = self.mirrors.mailboxes.ask(self.mirror.id, None, None) else { return };
        let report = &reply.report;
        assert!(reply.coverage == self.coverage, "commands see the last round");
        assert_eq!(
            reply.incompatibilities, *self.incompatibilities,
            "commands must see the current differences"
        );
        assert_eq!(!report.errors.is_empty(), findings.has_errors(), "commands must see the current errors");
        if findings.warnings().is_empty() {
            assert!(
                report.warnings.is_empty() || findings.has_errors(),
                "a warning must be removed once its cause is gone"
            );
        } else {
            assert!(!report.warnings.is_empty(), "commands must see the current warnings");
        }
    }

    fn check_health(&self, findings: &Findings, began: Instant) {
        let all = self.mirrors.shared_status.mirrors.borrow();
        let Some(health) = all.get(&self.mirror.name) else {
            panic!("each round must publish the mirror's health")
        };
        let tolerance = round::tolerance(self.mirrors.interval);
        let unhealthy_since = if findings.health_issues().is_empty() { None } else { self.unhealthy_since };
        for (since, is_shown) in
            [(self.failing_since, health.is_failing), (unhealthy_since, health.lasting_warnings > 0)]
        {
            let has_lasted = |until: Instant| since.is_some_and(|since| since + tolerance <= until);
            assert!(is_shown || !has_lasted(began), "a persistent problem must appear in the health report");
            assert!(
                !is_shown || has_lasted(clock::now()),
                "a brief problem must not appear in the health report"
            );
        }

        let causes = usize::from(health.is_failing)
            + usize::from(health.late_offsets > 0)
            + health.lasting_warnings.min(LASTING_WARNINGS_SHOWN);
        assert_eq!(
            health.problems.len(),
            causes,
            "the health report must agree with the gauges: {:?}",
            health.problems
        );
    }
}
