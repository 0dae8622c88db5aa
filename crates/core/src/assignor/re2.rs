//! Translates RE2's syntax, which Kafka's brokers evaluate with re2j, into that of `regex_lite`.
//!
//! The two differ mainly in what counts as a literal: RE2 takes a hyphen after `\w`, a `[` or `&&` in a class, and a `{` that
//! begins no repetition as plain characters. So each literal that is no letter or digit gets an unambiguous escape. Anything that
//! RE2 would reject is copied, and `regex_lite` reports it.

/// The strings that a pattern is matched against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    /// These have so few characters that Unicode classes such as `\pL` need no tables.
    TopicNames,
    AnyText,
}

/// The characters of topic names, as items of a class, by their Unicode category.
const NAME_CHARS: [(&str, &str); 6] =
    [("Lu", "A-Z"), ("Ll", "a-z"), ("Nd", "0-9"), ("Pc", "_"), ("Pd", r"\-"), ("Po", r"\.")];

/// Unicode's general categories, and the scripts that occur in topic names.
const UNICODE_CLASSES: [&str; 39] = [
    "Any", "Common", "Latin", "C", "Cc", "Cf", "Co", "Cs", "L", "Ll", "Lm", "Lo", "Lt", "Lu", "M", "Mc",
    "Me", "Mn", "N", "Nd", "Nl", "No", "P", "Pc", "Pd", "Pe", "Pf", "Pi", "Po", "Ps", "S", "Sc", "Sk", "Sm",
    "So", "Z", "Zl", "Zp", "Zs",
];

/// The longest name of a POSIX class, with its brackets.
const POSIX_CLASS_LEN_MAX: usize = "[:^xdigit:]".len();

/// Returns a pattern that means to `regex_lite` what `pattern` means to RE2.
pub fn translate(pattern: &str, subject: Subject) -> String {
    let mut translator = Translator { rest: pattern, out: String::with_capacity(pattern.len()), subject };
    while let Some(c) = translator.take_char() {
        match c {
            '\\' => translator.escape(),
            '[' => translator.class(),
            '(' => translator.group(),
            '{' if !begins_repetition(translator.rest) => translator.push_literal(c),
            _ => translator.out.push(c),
        }
    }
    translator.out
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    subject: Subject,
}

impl Translator<'_> {
    fn take_char(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    /// Skips `prefix` if it comes next.
    fn take(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn copy(&mut self, len: usize) {
        let (copied, rest) = self.rest.split_at(len);
        self.out.push_str(copied);
        self.rest = rest;
    }

    fn push_literal(&mut self, c: char) {
        if c.is_ascii() && !c.is_ascii_alphanumeric() {
            self.out.push_str(&format!(r"\x{:02x}", u32::from(c)));
        } else {
            self.out.push(c);
        }
    }

    /// Translates what follows a backslash outside of a class.
    fn escape(&mut self) {
        if self.take("Q") {
            // Java's `Pattern.quote` writes these.
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            for c in quoted.chars() {
                self.push_literal(c);
            }
        } else if let Some((items, rest)) = unicode_class(self.rest, self.subject) {
            self.rest = rest;
            self.out.push_str(&format!("[{items}]"));
        } else {
            self.simple_escape();
        }
    }

    /// Translates what follows a backslash, if it stands for one character. Copies any other escape, such as `\d`.
    fn simple_escape(&mut self) {
        if let Some((c, rest)) = escaped_char(self.rest) {
            self.rest = rest;
            self.push_literal(c);
        } else {
            let letter = self.take_char();
            self.out.push('\\');
            self.out.extend(letter);
        }
    }

    /// Begins a group, after its `(`. Its name is dropped, because `regex_lite` allows no digit at the start of one.
    fn group(&mut self) {
        self.out.push('(');
        let Some(named) = self.rest.strip_prefix("?P<").or(self.rest.strip_prefix("?<")) else { return };
        let after_name = named.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        if let Some(rest) = after_name.strip_prefix('>')
            && after_name.len() < named.len()
            && !rest.starts_with('?')
        {
            self.rest = rest;
        }
    }

    /// Translates a class, after its `[`.
    fn class(&mut self) {
        self.out.push('[');
        if self.take("^") {
            self.out.push('^');
        }
        // A `]` in the first place is a literal.
        while !self.rest.is_empty() {
            self.class_item();
            if self.take("]") {
                self.out.push(']');
                return;
            }
        }
    }

    fn class_item(&mut self) {
        let escape = self.rest.strip_prefix('\\').unwrap_or_default();
        if let Some(len) = posix_class_len(self.rest) {
            self.copy(len);
        } else if escape.starts_with(['d', 'D', 's', 'S', 'w', 'W']) {
            self.copy(r"\d".len());
        } else if let Some((items, rest)) = unicode_class(escape, self.subject) {
            self.rest = rest;
            self.out.push_str(&items);
        } else {
            self.class_char();
            if !self.rest.starts_with("-]") && self.take("-") {
                self.out.push('-');
                self.class_char();
            }
        }
    }

    fn class_char(&mut self) {
        match self.take_char() {
            Some('\\') => self.simple_escape(),
            Some(c) => self.push_literal(c),
            None => {}
        }
    }
}

/// Returns whether the text after a `{` has the form `N}`, `N,}` or `N,M}`.
fn begins_repetition(text: &str) -> bool {
    let len = text.find(|c: char| !c.is_ascii_digit() && c != ',').unwrap_or(text.len());
    let (counts, rest) = text.split_at(len);
    let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
    let is_count =
        |text: &str| text == "0" || (!text.is_empty() && !text.starts_with('0') && !text.contains(','));
    rest.starts_with('}') && is_count(min) && (max.is_empty() || is_count(max))
}

/// Returns the length of a class such as `[:alpha:]` at the start of `text`.
fn posix_class_len(text: &str) -> Option<usize> {
    if !text.starts_with("[:") {
        return None;
    }
    let start = &text.as_bytes()[..text.len().min(POSIX_CLASS_LEN_MAX)];
    let end = start.windows(2).position(|pair| pair == b":]")?;
    Some(end + ":]".len())
}

/// Returns the character that the text after a backslash stands for, and the rest of the text.
fn escaped_char(text: &str) -> Option<(char, &str)> {
    let first = text.chars().next()?;
    let after = &text[first.len_utf8()..];
    let (digits, radix, rest) = match first {
        '0'..='7' => {
            let len = text.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
            // A single digit other than 0 would be a backreference.
            if len == 1 && first != '0' {
                return None;
            }
            (&text[..len], 8, &text[len..])
        }
        'x' => {
            let (digits, rest) = braced(after).or_else(|| after.split_at_checked(2))?;
            (digits, 16, rest)
        }
        _ if first.is_ascii_alphanumeric() => return None,
        _ => return Some((first, after)),
    };
    // `from_str_radix` would accept a sign.
    if digits.starts_with('+') {
        return None;
    }
    Some((char::from_u32(u32::from_str_radix(digits, radix).ok()?)?, rest))
}

/// Translates the text after a backslash if it is `pL`, `p{Name}` or their negation. Returns the items of a class, and the rest of
/// the text.
fn unicode_class(text: &str, subject: Subject) -> Option<(String, &str)> {
    let after = text.strip_prefix(['p', 'P'])?;
    let (stated, rest) = braced(after).or_else(|| after.split_at_checked(1))?;
    let name = stated.strip_prefix('^').unwrap_or(stated);
    if subject != Subject::TopicNames || !UNICODE_CLASSES.contains(&name) {
        return None;
    }

    let is_negated = text.starts_with('P') != stated.starts_with('^');
    // A class must not be empty, and no topic name has this character.
    let mut items = r"\x00".to_owned();
    for (category, chars) in NAME_CHARS {
        let is_member = match name {
            "Any" => true,
            "Latin" => category.starts_with('L'),
            "Common" => !category.starts_with('L'),
            _ => category.starts_with(name),
        };
        if is_member != is_negated {
            items.push_str(chars);
        }
    }
    Some((items, rest))
}

/// Splits `{WORD}REST` into the word and the rest.
fn braced(text: &str) -> Option<(&str, &str)> {
    let inside = text.strip_prefix('{')?;
    let len = inside.find(|c: char| !c.is_ascii_alphanumeric() && c != '^')?;
    let (word, rest) = inside.split_at(len);
    Some((word, rest.strip_prefix('}')?))
}

#[cfg(test)]
mod tests {
    use regex_lite::Regex;

    use super::*;

    fn compile(pattern: &str, subject: Subject) -> Option<Regex> {
        Regex::new(&format!(r"\A(?:{})\z", translate(pattern, subject))).ok()
    }

    #[test]
    fn patterns_match_what_they_match_in_re2j() {
        for (pattern, matching, other) in [
            (r"orders[\w-.]*", "orders.eu-1", "orders/"),
            (r"[\d-z]+", "1-z", "y"),
            (r"[a-c-e]+", "b-e", "d"),
            ("[[a]+", "[a", "]"),
            ("[]a-]+", "]-", "b"),
            ("[^]a]", "b", "]"),
            ("[a&&b~~]+", "a&b~", "c"),
            ("[+--]", ",", "."),
            ("[[:alpha:]-9]+", "a-9", "8"),
            ("(?P<1st>a)(?<b>b)", "ab", "a"),
            ("a{", "a{", "a"),
            ("${env}|a{,2}", "a{,2}", "aa"),
            ("a{01}b{ 1}c{1,2,3}", "a{01}b{ 1}c{1,2,3}", "abc"),
            ("a{2}b{0,}c{1,10}", "aac", "ac"),
            (r"\141\0561\0", "a.1\0", "ab1\0"),
            (r"[\141-\x{63}]\x2e", "b.", "bb"),
            (r"\<\_\é\>", "<_é>", "_é"),
            (r"\Q[a{\E+", "[a{{", "a"),
            (r"\pL+[\p{Pd}\pN]\P{Lu}\p{^Latin}", "aB-c.", "aB-C."),
        ] {
            let regex = compile(pattern, Subject::TopicNames).unwrap_or_else(|| panic!("{pattern}"));
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_stay_invalid() {
        for pattern in
            ["[]", "[a-", "[z-a]", r"[a-\d]", "[[:vowel:]]", r"\1", r"\8", r"\x+1", r"\x{}", r"\p{Alpha}"]
        {
            assert!(compile(pattern, Subject::TopicNames).is_none(), "{pattern}");
        }
        assert!(compile(r"\pL", Subject::AnyText).is_none(), "it would miss the letters beyond ASCII");
    }
}
