//! Invariants that hold once a round has read both clusters and stored the group offsets. Only debug builds check them.

use norn_core::{metadata::Image, mirror::status::Copies};

use super::{Round, SourceScan};

impl Round<'_> {
    pub(super) fn check_invariants(&self, image: &Image, scan: &SourceScan, copies: &Copies) {
        for (topic, origin) in image.topics_of_mirror(&self.mirror.name) {
            let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {}", topic.name);
            let ends = scan.ends.get(&*topic.name);
            let reports = copies.get(&topic.id);
            check(ends.is_some() == origin.is_copying(), "offsets wait for the topics that are being copied");
            check(
                reports.is_some() == origin.is_copying(),
                "leaders report the topics that are being copied",
            );
            let has_skipped = reports.into_iter().flatten().flatten().any(|report| report.skipped > 0);
            check(!has_skipped || self.findings.skipped().contains(&topic.id), "skipped offsets are a loss");

            let Some((offsets, ends)) = scan.offsets.get(&topic.id).zip(ends) else { continue };
            check(offsets.commits.is_sorted(), "offsets must be sorted for binary search");
            check(self.memory.trackers.contains_key(&topic.id), "each reading is tracked");
            let reported = self.memory.report.source_ends.get(&topic.id);
            for (index, end) in ends.iter().enumerate().filter(|(_, end)| end.is_some()) {
                check(reported.and_then(|all| all.get(index)) == Some(end), "the status has the newest ends");
            }
        }

        let has_offsets = scan.offsets.values().any(|offsets| !offsets.commits.is_empty());
        assert_eq!(
            self.memory.report.groups > 0,
            has_offsets,
            "the status must count the groups that have offsets"
        );
        if has_offsets {
            assert!(!scan.coordinators.is_empty(), "offsets must have been read from known coordinators");
            let are_consulted = scan.coordinators.is_subset(&scan.consulted);
            assert!(
                scan.is_unchanged || are_consulted,
                "new offsets require a query of the leaders of their coordinators"
            );
            assert!(
                !scan.is_unchanged || self.order.is_none(),
                "a promotion must query the source's brokers"
            );
        }
        if is_caught_up(image, scan, copies) {
            for (id, offsets) in &scan.offsets {
                assert!(
                    self.memory.positions.is_released(*id, offsets),
                    "offsets may be held back only for records that are not copied yet"
                );
            }
            assert!(!self.memory.positions.awaits_new_offsets(), "no older offsets follow released ones");
        }
    }
}

/// Whether each partition is known to end at the same offset in both clusters.
fn is_caught_up(image: &Image, scan: &SourceScan, copies: &Copies) -> bool {
    scan.ends.iter().all(|(name, ends)| {
        let Some(reports) = image.topic_by_name(name).and_then(|topic| copies.get(&topic.id)) else {
            return false;
        };
        let here = reports.iter().map(|report| report.as_ref().map(|report| report.end));
        !ends.contains(&None) && here.eq(ends.iter().copied())
    })
}
