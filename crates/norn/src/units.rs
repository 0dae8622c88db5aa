//! Parses and formats durations and sizes with units, such as `3d` and `1GB`. Brokers take only plain numbers, as Kafka's do.

use norn_core::throttle::{FOLLOWER_RATE, LEADER_RATE, MOVE_RATE};

const UNITS_MS: [(&str, i64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

const UNITS_BYTES: [(&str, i64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// A value whose unit is unknown, or is the wrong kind for its setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("expected a duration: milliseconds, or a whole number with ms, s, m, h or d, such as 3d")]
    Duration,
    #[error("expected a size: bytes, or a number with kB, MB, GB, TB, KiB, MiB, GiB or TiB, such as 1.5GB")]
    Size,
}

/// Parses digits without a sign.
pub(crate) fn number(digits: &str) -> Option<i64> {
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Parses a duration with a unit.
pub(crate) fn duration_ms(text: &str) -> Option<i64> {
    UNITS_MS.into_iter().find_map(|(unit, unit_ms)| {
        let digits = text.strip_suffix(unit)?;
        Some(number(digits)?.saturating_mul(unit_ms))
    })
}

/// Formats a duration exactly, in the largest unit that divides it.
pub fn duration(ms: i64) -> String {
    let (unit, unit_ms) =
        UNITS_MS.into_iter().rfind(|(_, unit_ms)| ms != 0 && ms % unit_ms == 0).unwrap_or(UNITS_MS[0]);
    format!("{}{unit}", ms / unit_ms)
}

/// Parses a size with a unit in any case. The number may have a fraction, because the commands print sizes that way.
fn size_bytes(text: &str) -> Option<i64> {
    let (decimal, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let (_, unit_bytes) = UNITS_BYTES.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;

    let (whole, fraction) = decimal.split_once('.').unwrap_or((decimal, "0"));
    let scale = 10_i128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let whole_bytes = i128::from(number(whole)?) * i128::from(unit_bytes);
    let fraction_bytes = i128::from(number(fraction)?) * i128::from(unit_bytes) / scale;
    i64::try_from(whole_bytes + fraction_bytes).ok()
}

/// Replaces a value that has a unit by the plain number for the setting or quota with this name. The name tells the kind of unit.
/// Any other value stays as it is, and the broker validates it.
pub fn plain_value(name: &str, value: &str) -> Result<String, UnitError> {
    let has_unit =
        value.starts_with(|c: char| c.is_ascii_digit()) && value.ends_with(|c: char| c.is_ascii_alphabetic());
    let is_size = name.split(['.', '_']).any(|word| matches!(word, "byte" | "bytes"))
        || name.ends_with(".buffer.size")
        || [LEADER_RATE, FOLLOWER_RATE, MOVE_RATE].contains(&name);

    let number = if has_unit && name.ends_with(".ms") {
        duration_ms(value).ok_or(UnitError::Duration)?
    } else if has_unit && is_size {
        size_bytes(value).ok_or(UnitError::Size)?
    } else {
        return Ok(value.to_owned());
    };
    Ok(number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_converted_for_the_settings_of_its_kind() {
        for (name, value, plain) in [
            ("retention.ms", "3d", "259200000"),
            ("retention.ms", "250ms", "250"),
            ("retention.ms", "-1", "-1"),
            ("retention.bytes", "1GB", "1000000000"),
            ("retention.bytes", "1.5gb", "1500000000"),
            ("segment.bytes", "2MiB", "2097152"),
            ("reassignment.rate", "50MB", "50000000"),
            ("producer_byte_rate", "1kB", "1000"),
            ("log.cleaner.io.max.bytes.per.second", "1e6", "1e6"),
            ("min.insync.replicas", "2d", "2d"),
        ] {
            assert_eq!(plain_value(name, value).as_deref(), Ok(plain), "{name}={value}");
        }
    }

    #[test]
    fn an_unknown_or_ambiguous_unit_is_rejected() {
        for value in ["1GB", "1M", "1.5h", "3 d", "1w"] {
            assert_eq!(plain_value("retention.ms", value), Err(UnitError::Duration), "{value}");
        }
        for value in ["3d", "1G", "1.GB", "1.2.3MB", "9999999999TB"] {
            assert_eq!(plain_value("retention.bytes", value), Err(UnitError::Size), "{value}");
        }
    }

    #[test]
    fn a_duration_is_exact_in_its_largest_unit() {
        assert_eq!([0, 1_500, 90_000, 604_800_000].map(duration), ["0ms", "1500ms", "90s", "7d"]);
    }
}
