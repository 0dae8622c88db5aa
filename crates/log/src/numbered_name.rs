//! Names of files that carry a number: 20 digits, so that names sort as their numbers do, and a prefix or a suffix.

/// The name of the file with this number.
pub fn format(prefix: &str, number: u64, suffix: &str) -> String {
    format!("{prefix}{number:020}{suffix}")
}

/// The number in a file's name; `None` if the name has another form.
pub fn parse(prefix: &str, name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_circumfix(prefix, suffix)?;
    let is_number = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_and_other_files_have_no_number() {
        assert_eq!(parse("", &format("", 42, ".wal"), ".wal"), Some(42));
        assert_eq!(parse("snapshot-", &format("snapshot-", 7, ""), ""), Some(7));
        for other in ["42.wal", "snapshot", "00000000000000000042.tmp", "0000000000000000004x.wal"] {
            assert_eq!(parse("", other, ".wal"), None, "{other}");
        }
    }
}
