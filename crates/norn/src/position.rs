//! Parses a position in a partition: an offset, a distance from the end, or a time.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::units::{duration_ms, number};

/// The forms of a position, for help and errors.
pub const FORMS: &str = "\
A POSITION is one of:
  start                  the first record that exists
  end                    the offset after the last record
  1500                   an offset
  -10                    ten offsets before the end
  90s, 15m, 2h, 7d       the first record since that long ago
  2026-03-01T08:00:00Z   the first record since that time; also with +01:00,
                         or a date alone (UTC)
  @1772352000000         the same in milliseconds since 1970";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    Start,
    /// The distance from the end, in offsets.
    BeforeEnd(i64),
    Offset(i64),
    /// The first record with at least this timestamp (Unix ms), or else the end.
    Time(i64),
}

impl Position {
    pub const END: Position = Position::BeforeEnd(0);

    /// Parses one of the [`FORMS`]. No number in the result is negative.
    pub fn parse(text: &str, now_ms: i64) -> Option<Position> {
        match text {
            "start" | "earliest" | "beginning" => Some(Position::Start),
            "end" | "latest" => Some(Position::END),
            _ if text.starts_with('-') => number(&text[1..]).map(Position::BeforeEnd),
            _ if text.starts_with('@') => number(&text[1..]).map(Position::Time),
            _ => {
                if let Some(offset) = number(text) {
                    return Some(Position::Offset(offset));
                }
                let time_ms = match duration_ms(text) {
                    Some(ago_ms) => now_ms.saturating_sub(ago_ms),
                    None => date_ms(text)?,
                };
                // ListOffsets gives negative timestamps other meanings.
                Some(Position::Time(time_ms.max(0)))
            }
        }
    }

    /// Parses an argument of the command line.
    pub fn of_argument(text: &str) -> Result<Position, String> {
        Position::parse(text, norn_env::clock::wall_ms())
            .ok_or_else(|| format!("not a valid position. {FORMS}"))
    }
}

fn date_ms(text: &str) -> Option<i64> {
    let completed = ["", "Z", "T00:00:00Z"].map(|end| format!("{text}{end}"));
    let time = completed.iter().find_map(|text| OffsetDateTime::parse(text, &Rfc3339).ok())?;
    Some(time.unix_timestamp() * 1000 + i64::from(time.millisecond()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_parsed() {
        let march = 1_772_352_000_000;
        for (text, position) in [
            ("start", Position::Start),
            ("latest", Position::END),
            ("1500", Position::Offset(1500)),
            ("-10", Position::BeforeEnd(10)),
            ("250ms", Position::Time(999_750)),
            ("15m", Position::Time(100_000)),
            ("9999999999999d", Position::Time(0)),
            ("@7", Position::Time(7)),
            ("2026-03-01T08:00:00Z", Position::Time(march)),
            ("2026-03-01T08:00:00", Position::Time(march)),
            ("2026-03-01T09:00:00.5+01:00", Position::Time(march + 500)),
            ("2026-03-01", Position::Time(march - 8 * 3_600_000)),
            ("1969-12-31", Position::Time(0)),
        ] {
            assert_eq!(Position::parse(text, 1_000_000), Some(position), "{text}");
        }
        for text in ["", "-", "--1", "+1", "@-1", "-5m", "m", "1.5h", "2026-02-30", "99999999999999999999"] {
            assert_eq!(Position::parse(text, 0), None, "{text}");
        }
    }
}
