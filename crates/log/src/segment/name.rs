//! The names of segments' files. Pure.
//!
//! The journal restores bytes of `<base>.log` by their position. So a segment that was rewritten never has such a name: it is
//! `<base>-<end>.<generation>.log`, and is never appended to. It replaces all segments of lower generations in its range.

use norn_protocol::types::Offset;

use crate::numbered_name;

/// Suffix of a segment's file.
pub(crate) const LOG_SUFFIX: &str = ".log";
pub(crate) const INDEX_SUFFIX: &str = ".index";

/// What the name of a segment's file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentName {
    pub base: Offset,
    /// `None` for a segment as it was appended, which has generation 0.
    pub rewritten: Option<Rewritten>,
}

/// The part of a name that the cleaner or a repair adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewritten {
    /// The offset after the segment's last batch.
    pub end: Offset,
    /// Higher than those of the segments that it was made from.
    pub generation: u64,
}

impl SegmentName {
    /// The name of a segment that is appended to.
    pub(crate) fn appended(base: Offset) -> SegmentName {
        SegmentName { base, rewritten: None }
    }

    /// Parses the name of a segment's file; `None` for any other file.
    pub fn parse(file_name: &str) -> Option<SegmentName> {
        SegmentName::parse_with(file_name, LOG_SUFFIX)
    }

    pub(crate) fn parse_with(file_name: &str, suffix: &str) -> Option<SegmentName> {
        let offset = |digits| i64::try_from(numbered_name::parse("", digits, "")?).ok().map(Offset);
        let stem = file_name.strip_suffix(suffix)?;
        let Some((base, rest)) = stem.split_once('-') else { return offset(stem).map(SegmentName::appended) };
        let (end, digits) = rest.split_once('.')?;
        let base = offset(base)?;
        let end = offset(end)?;
        let generation = digits.parse::<u64>().ok()?;
        // Only one spelling of a name counts, since files are opened by the name that is formatted again.
        let is_valid = base < end && (1..u64::MAX).contains(&generation) && generation.to_string() == digits;
        is_valid.then_some(SegmentName { base, rewritten: Some(Rewritten { end, generation }) })
    }

    /// The name of the segment's file with this suffix.
    pub fn file_name(&self, suffix: &str) -> String {
        match self.rewritten {
            None => numbered_name::format("", self.base.0 as u64, suffix),
            Some(Rewritten { end, generation }) => {
                format!("{:020}-{:020}.{generation}{suffix}", self.base.0, end.0)
            }
        }
    }

    /// The path of that file below the disk's root.
    pub(crate) fn path(&self, dir: &str, suffix: &str) -> String {
        format!("{dir}/{}", self.file_name(suffix))
    }

    pub(crate) fn generation(&self) -> u64 {
        self.rewritten.map_or(0, |rewritten| rewritten.generation)
    }

    /// Returns whether `other` was made from this segment, directly or not.
    pub fn is_replaced_by(&self, other: &SegmentName) -> bool {
        let contains = |rewritten: Rewritten| (other.base..rewritten.end).contains(&self.base);
        other.rewritten.is_some_and(contains) && other.generation() > self.generation()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(base: i64, end: i64, generation: u64) -> SegmentName {
        SegmentName { base: Offset(base), rewritten: Some(Rewritten { end: Offset(end), generation }) }
    }

    #[test]
    fn names_read_back_in_one_spelling() {
        let name = rewritten(7, 90, 12).file_name(LOG_SUFFIX);
        assert_eq!(name, "00000000000000000007-00000000000000000090.12.log");
        assert_eq!(SegmentName::parse(&name), Some(rewritten(7, 90, 12)));
        assert_eq!(SegmentName::parse("00000000000000000007.log"), Some(SegmentName::appended(Offset(7))));
        for (from, to) in
            [(".12.", ".012."), (".12.", ".+12."), (".12.", ".0."), ("90", "07"), ("log", "index")]
        {
            assert_eq!(SegmentName::parse(&name.replace(from, to)), None, "{to}");
        }
    }

    #[test]
    fn a_segment_replaces_the_lower_generations_in_its_range() {
        let appended = |base| SegmentName::appended(Offset(base));
        let names = [appended(9), appended(10), appended(20), rewritten(15, 20, 1), rewritten(10, 20, 2)];
        let replaced = names.map(|name| name.is_replaced_by(&rewritten(10, 20, 2)));
        assert_eq!(replaced, [false, true, false, true, false]);
    }
}
