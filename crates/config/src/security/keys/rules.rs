//! `ssl.principal.mapping.rules` (KIP-371): turns the subject of a certificate into a user's name.
//!
//! A rule is `DEFAULT` or `RULE:pattern/replacement/`, optionally followed by `L` or `U`. The first rule whose pattern matches the whole
//! subject applies, as Java's `String.replaceAll`.

use regex_lite::{CaptureLocations, Regex};

const SYNTAX: &str = "a list of DEFAULT and RULE:pattern/replacement/, which may end with L or U, such as RULE:^CN=([^,]*).*$/$1/L";

/// The rules in their order.
#[derive(Clone, Debug)]
pub struct PrincipalRules {
    text: String,
    rules: Vec<Rule>,
}

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: Vec<Piece>, case: Case },
}

#[derive(Clone, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Same,
    Lower,
    Upper,
}

impl PrincipalRules {
    /// Parses the rules. The error text completes a sentence that starts with "must be".
    pub fn parse(text: &str) -> Result<PrincipalRules, String> {
        let is_separator = |c: char| c == ',' || c.is_whitespace();
        let mut rules = Vec::new();
        let mut rest = text.trim_start_matches(is_separator);
        while !rest.is_empty() {
            let (rule, after) = match rest.strip_prefix("DEFAULT") {
                Some(after) => (Rule::Default, after),
                None => Rule::parse(rest)?,
            };
            if !matches!(after.trim_start().chars().next(), None | Some(',')) {
                return Err(SYNTAX.to_owned());
            }
            rules.push(rule);
            rest = after.trim_start_matches(is_separator);
        }
        if rules.is_empty() {
            Err(SYNTAX.to_owned())
        } else {
            Ok(PrincipalRules { text: text.to_owned(), rules })
        }
    }

    /// The name for `subject`; `None` if no rule applies.
    pub fn name(&self, subject: &str) -> Option<String> {
        self.rules.iter().find_map(|rule| rule.apply(subject))
    }
}

impl PartialEq for PrincipalRules {
    fn eq(&self, other: &PrincipalRules) -> bool {
        self.text == other.text
    }
}

impl Eq for PrincipalRules {}

impl Rule {
    /// The rule at the start of `text`, and the text after it.
    fn parse(text: &str) -> Result<(Rule, &str), String> {
        let (source, rest) = text.strip_prefix("RULE:").and_then(until_slash).ok_or(SYNTAX)?;
        let (replacement, rest) = until_slash(rest).ok_or(SYNTAX)?;
        let (case, rest) = match rest.split_at_checked(1) {
            Some(("L", rest)) => (Case::Lower, rest),
            Some(("U", rest)) => (Case::Upper, rest),
            _ => (Case::Same, rest),
        };
        let compile = |pattern: &str| {
            Regex::new(pattern).map_err(|error| {
                format!(
                    "rules with regular expressions without look-around, back references and \\p classes; \
                     {source:?} is not valid: {error}"
                )
            })
        };
        let translated = without_word_boundaries(source);
        let pattern = compile(&translated)?;
        let whole = compile(&format!(r"\A(?:{translated})\z"))?;
        let replacement = pieces(replacement, &pattern).ok_or_else(|| {
            format!(
                "rules in which each $ of a replacement names a group of the pattern; {replacement:?} has \
                 one that does not"
            )
        })?;
        Ok((Rule::Replace { whole, pattern, replacement, case }, rest))
    }

    fn apply(&self, subject: &str) -> Option<String> {
        let Rule::Replace { whole, pattern, replacement, case } = self else {
            return Some(subject.to_owned());
        };
        let name = whole.is_match(subject).then(|| replace_all(subject, pattern, replacement))?;
        Some(match case {
            Case::Same => name,
            Case::Lower => change_case(&name, str::to_lowercase),
            Case::Upper => change_case(&name, str::to_uppercase),
        })
    }
}

/// Changes the case of a name, except for non-ASCII characters that would become ASCII. Otherwise a subject with the Kelvin sign
/// would be the user `kafka`.
fn change_case(name: &str, change: fn(&str) -> String) -> String {
    let is_kept = |c: char| !c.is_ascii() && change(c.encode_utf8(&mut [0; 4])).is_ascii();
    let changed = |part: &str| {
        let (before, kept) = part.split_at(part.trim_end_matches(is_kept).len());
        change(before) + kept
    };
    name.split_inclusive(is_kept).map(changed).collect()
}

/// Splits `text` at its first slash that is not escaped.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c: char| {
        let is_end = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}

/// Unescapes `\<` and `\>`, which are literal characters in Java but word boundaries in Rust's regex syntax.
fn without_word_boundaries(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut is_escaped = false;
    for c in pattern.chars() {
        if is_escaped && matches!(c, '<' | '>') {
            out.pop();
        }
        out.push(c);
        is_escaped = c == '\\' && !is_escaped;
    }
    out
}

/// Parses a replacement with `$1`, `${name}` and escapes. As in Kafka, a reference to a nonexistent group number is kept
/// literally.
fn pieces(replacement: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let digit = |text: &str| text.chars().next()?.to_digit(10).map(|digit| digit as usize);
    let mut pieces = Vec::new();
    let mut chars = replacement.chars();
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        pieces.push(match c {
            '\\' => Piece::Literal(chars.next()?),
            '$' if rest.starts_with('{') => {
                let (name, after) = rest[1..].split_once('}')?;
                chars = after.chars();
                Piece::Group(pattern.capture_names().position(|known| known == Some(name))?)
            }
            '$' if digit(rest)? < pattern.captures_len() => {
                // Take the longest digit sequence that is a valid group number.
                let mut group = 0;
                while let Some(longer) = digit(chars.as_str()).map(|digit| group * 10 + digit) {
                    if longer >= pattern.captures_len() {
                        break;
                    }
                    group = longer;
                    chars.next();
                }
                Piece::Group(group)
            }
            _ => Piece::Literal(c),
        });
    }
    Some(pieces)
}

/// Java's `replaceAll`. Unlike Rust's, it also replaces an empty match that directly follows another match.
fn replace_all(subject: &str, pattern: &Regex, replacement: &[Piece]) -> String {
    let mut groups: CaptureLocations = pattern.capture_locations();
    let mut out = String::new();
    let mut copied = 0;
    let mut from = 0;
    while let Some(found) = pattern.captures_read_at(&mut groups, subject, from) {
        out.push_str(&subject[copied..found.start()]);
        for piece in replacement {
            match *piece {
                Piece::Literal(c) => out.push(c),
                Piece::Group(group) => {
                    if let Some((start, end)) = groups.get(group) {
                        out.push_str(&subject[start..end]);
                    }
                }
            }
        }
        copied = found.end();
        from = found.end();
        if found.is_empty() {
            let Some(next) = subject[from..].chars().next() else { break };
            from += next.len_utf8();
        }
    }
    out + &subject[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUKE: &str = "CN=Duke,OU=Service Users,O=A\\, B/C,C=US";

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_names_the_user() {
        for (rules, name) in [
            ("DEFAULT", Some(DUKE)),
            ("RULE:^CN=(.*?),OU=Service Users.*$/$1/", Some("Duke")),
            ("RULE:CN=Duke/part/, RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L,DEFAULT", Some("duke@service users")),
            ("RULE:^OU=.*$/x/ ,\n RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U", Some("DUKE")),
            ("RULE:^.*,O=A\\\\, B\\/(.),.*$/a\\/$1\\$/", Some("a/C$")),
            ("RULE:^CN=(?<user>[^,]+).*$/${user}_x/", Some("Duke_x")),
            ("RULE:^CN=([^,]+).*$/$10$2/", Some("Duke0$2")),
            ("RULE:.*/x/", Some("xx")),
            ("RULE:^CN=(.*?)/$1/", Some(&DUKE[3..])),
            ("RULE:^CN=\\<?(Duke).*/$1/,", Some("Duke")),
            ("RULE:^CN=other$/x/", None),
        ] {
            assert_eq!(PrincipalRules::parse(rules).unwrap().name(DUKE).as_deref(), name, "{rules}");
        }
    }

    #[test]
    fn a_change_of_case_turns_no_other_character_into_ascii() {
        for (case, subject, name) in
            [("L", "\u{212a}AFKA-Ü", "\u{212a}afka-ü"), ("U", "adm\u{131}n-ßü", "ADM\u{131}N-ßÜ")]
        {
            assert_eq!(
                PrincipalRules::parse(&format!("RULE:(.+)/$1/{case}")).unwrap().name(subject).unwrap(),
                name
            );
        }
    }

    #[test]
    fn a_malformed_rule_is_an_error() {
        for rules in
            ["", "default", "DEFAULTS", "RULE:a", "RULE:a/b", "RULE:a/b/X", "RULE:a/b/ DEFAULT", "rule:a/b/"]
        {
            assert_eq!(PrincipalRules::parse(rules).unwrap_err(), SYNTAX, "{rules}");
        }
        for (rules, reason) in [
            ("RULE:(?=a)a/b/", "look-around"),
            ("RULE:a)|(b/c/", "is not valid"),
            ("RULE:(a)/$x/", "names a group"),
            ("RULE:(a)/${x}/", "names a group"),
        ] {
            assert!(PrincipalRules::parse(rules).unwrap_err().contains(reason), "{rules}");
        }
    }
}
