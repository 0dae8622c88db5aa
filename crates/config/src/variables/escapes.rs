//! Handles backslashes in the variables of Kafka's images. The images write each value into a properties file, so Java joins
//! continued lines and resolves escapes.
//!
//! Java also drops a backslash that escapes nothing, which would change a pattern to match more. Norn takes such a value
//! literally. Secrets are always taken literally, because the intended reading cannot be detected, and clients and key stores may
//! depend on the literal value.

use crate::file::{join_lines, unescape};
use crate::jaas::parse_modules;
use crate::sasl::JAAS_CONFIG;
use crate::tier::OPTION_PREFIX;
use crate::{env_of_property, principals};

/// The characters that need a backslash in a properties file. A `u` begins the number of a character.
const ESCAPED: &str = "\\ =:#!u";
/// The escaped characters in a list of principals. A certificate's subject has its own escapes for the others (RFC 2253).
const ESCAPED_IN_PRINCIPALS: &str = "\\:!u";

/// Returns the value of the setting `name`, for a variable with this text.
pub(super) fn value_of(name: &str, text: &str) -> String {
    if is_secret(name) || (name.ends_with(JAAS_CONFIG) && is_literal_jaas(text)) {
        return text.to_owned();
    }

    let joined = join_lines(text);
    let Ok(unescaped) = unescape(&joined) else { return joined };
    let is_literal = if name.ends_with(JAAS_CONFIG) {
        parse_modules(&unescaped).is_err()
    } else if matches!(name, "log.dirs" | "log.dir") {
        // Keep the path literal. If it changed, a node with existing data would start with an empty directory.
        true
    } else if principals::SETTINGS.contains(&name) && !joined.contains(r"User\:") {
        has_lone_backslash(&joined, ESCAPED_IN_PRINCIPALS)
    } else {
        may_contain_backslash(name) && has_lone_backslash(&joined, ESCAPED)
    };
    if is_literal { joined } else { unescaped }
}

/// Returns a warning if the variable `var` makes sense both literally and with escapes. It does not show the value.
pub(super) fn warning(var: &str, name: &str, text: &str) -> Option<String> {
    let joined = join_lines(text);
    let is_valid_jaas = name.ends_with(JAAS_CONFIG) && parse_modules(&joined).is_ok();
    let may_be_literal = is_valid_jaas || may_contain_backslash(name);
    if !may_be_literal || !joined.contains('\\') {
        return None;
    }

    let reading = if value_of(name, text) == joined {
        "keeps its backslashes, which Kafka's images would drop"
    } else {
        r"has escapes, which are undone as in Kafka's images, so \\ is one backslash"
    };
    Some(format!("{var} {reading}: to state the value literally, use {}", env_of_property(name)))
}

/// Returns whether the setting is a password, a pattern, or a list of certificates' subjects.
fn may_contain_backslash(name: &str) -> bool {
    principals::SETTINGS.contains(&name)
        || is_secret(name)
        || name.ends_with(".pattern")
        || name.ends_with(".rules")
}

/// Returns whether a JAAS entry is valid as it stands, with backslashes only within its values.
fn is_literal_jaas(text: &str) -> bool {
    let Ok(modules) = parse_modules(text) else { return false };
    let is_continued = text.lines().any(|line| line.ends_with('\\'));
    let mut names = modules.iter().flat_map(|module| module.options.keys());
    !is_continued && !names.any(|name| name.contains('\\'))
}

fn is_secret(name: &str) -> bool {
    name.starts_with(OPTION_PREFIX) || name.ends_with(".password") || name.ends_with(".secret")
}

/// Returns whether a backslash precedes anything but the `escaped` characters.
fn has_lone_backslash(text: &str, escaped: &str) -> bool {
    let mut is_escaped = false;
    for character in text.chars() {
        if is_escaped && !escaped.contains(character) {
            return true;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    is_escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "ssl.principal.mapping.rules";

    #[test]
    fn lines_are_joined_and_escapes_are_undone() {
        for (name, text, value) in [
            (JAAS_CONFIG, "A required \\\r\n  a=\"b\" \\\n\tc=d;", "A required a=\"b\" c=d;"),
            (JAAS_CONFIG, r#"A required \ a=\"b\";\"#, "A required  a=\"b\";"),
            (RULES, r"RULE:CN\=(\\w+)\\.a/$1/", r"RULE:CN=(\w+)\.a/$1/"),
            (RULES, "RULE:(\\w+)/$1/,\\\n DEFAULT", r"RULE:(\w+)/$1/,DEFAULT"),
            ("super.users", r"User:CN=\u00e9\\,b", r"User:CN=é\,b"),
            ("ssl.keystore.key", r"a\nb", "a\nb"),
            ("super.users", r"User\:CN\=a", "User:CN=a"),
            (JAAS_CONFIG, r"A required a\=b;", "A required a=b;"),
            (JAAS_CONFIG, "A required a=b\\\n ;", "A required a=b;"),
            ("listeners", r"A\:\/\/\:1", "A://:1"),
        ] {
            assert_eq!(value_of(name, text), value);
        }
    }

    #[test]
    fn a_value_that_java_would_break_stays() {
        for (name, text) in [
            (JAAS_CONFIG, "A required\n a=\"b\\\"c\";"),
            (RULES, r"RULE:CN=(\w+)\.a\\,/$1/"),
            ("super.users", r"User:CN=a\;b"),
            (JAAS_CONFIG, r#"A required a="b\\c";"#),
            ("super.users", r"User:CN=\#a\=b"),
            ("ssl.key.password", r"a\\b\!"),
            ("ssl.key.password", r"a\tb"),
            ("ssl.key.password", r"a\user"),
            ("ssl.key.password", r"a\"),
            ("ssl.keystore.key", "a\nb"),
            ("log.dirs", r"/a\\b"),
        ] {
            assert_eq!(value_of(name, text), text);
        }
    }

    #[test]
    fn only_a_value_with_two_readings_gets_a_warning() {
        assert!(warning("V", RULES, r"\.").unwrap().contains("keeps its backslashes"));
        assert!(warning("V", RULES, r"\\.").unwrap().contains("has escapes"));
        assert_eq!(warning("V", JAAS_CONFIG, "A required \\\n a=b;"), None);
    }
}
