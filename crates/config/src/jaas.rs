//! Parses JAAS, the syntax in which Java configures login modules: inline in `sasl.jaas.config`, and in files with named
//! sections. Errors name a line and never quote the text, which contains passwords.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use super::secret::Secret;

const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// One entry: `CLASS required name="value" ...;`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginModule {
    pub class: String,
    pub options: BTreeMap<String, Secret>,
}

/// An error in the syntax.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} lacks {expected}")]
pub struct JaasError {
    line: usize,
    expected: &'static str,
}

/// Returns the modules in the value of `sasl.jaas.config`; at least one.
pub fn parse_modules(text: &str) -> Result<Vec<LoginModule>, JaasError> {
    let mut parser = Parser { rest: text, line: 1 };
    let mut modules = vec![parser.module()?];
    while parser.peek()?.is_some() {
        modules.push(parser.module()?);
    }
    Ok(modules)
}

/// Returns the sections of a file, `NAME { MODULES };`, by name.
pub fn parse_file(text: &str) -> Result<BTreeMap<String, Vec<LoginModule>>, JaasError> {
    let mut parser = Parser { rest: text.trim_start_matches('\u{feff}'), line: 1 };
    let mut sections = BTreeMap::new();
    while parser.peek()?.is_some() {
        let name = parser.text("the name of a section")?;
        if sections.contains_key(&name) {
            return Err(parser.lacks("a name that no earlier section has"));
        }
        parser.expect('{', "a { after the name of a section")?;
        let mut modules = vec![];
        while !parser.take('}')? {
            modules.push(parser.module()?);
        }
        parser.expect(';', "a ; after the } of a section")?;
        sections.insert(name, modules);
    }
    Ok(sections)
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
}

impl Parser<'_> {
    fn module(&mut self) -> Result<LoginModule, JaasError> {
        let class = self.text("the class of a login module")?;
        let expected = "one of required, requisite, sufficient and optional after the class";
        let flag = self.text(expected)?.to_ascii_lowercase();
        if !["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()) {
            return Err(self.lacks(expected));
        }
        let mut options = BTreeMap::new();
        while !self.take(';')? {
            let name = self.text("a ; after the options of a login module")?;
            self.expect('=', "a = after the name of an option")?;
            options.insert(name, Secret::new(self.text("the value of an option")?));
        }
        Ok(LoginModule { class, options })
    }

    fn lacks(&self, expected: &'static str) -> JaasError {
        JaasError { line: self.line, expected }
    }

    fn advance(&mut self, bytes: usize) {
        let (passed, rest) = self.rest.split_at(bytes);
        self.line += passed.matches(LINE_ENDS).count() - passed.matches("\r\n").count();
        self.rest = rest;
    }

    /// Returns the next character after blanks and comments.
    fn peek(&mut self) -> Result<Option<char>, JaasError> {
        loop {
            self.advance(self.rest.len() - self.rest.trim_start().len());
            if self.rest.starts_with("//") {
                self.advance(self.rest.find(LINE_ENDS).unwrap_or(self.rest.len()));
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let len = comment.find("*/").ok_or(self.lacks("the */ of its comment"))?;
                self.advance(len + "/**/".len());
            } else {
                return Ok(self.rest.chars().next());
            }
        }
    }

    /// Takes the next character if it is `sign`.
    fn take(&mut self, sign: char) -> Result<bool, JaasError> {
        let is_next = self.peek()? == Some(sign);
        if is_next {
            self.advance(sign.len_utf8());
        }
        Ok(is_next)
    }

    fn expect(&mut self, sign: char, expected: &'static str) -> Result<(), JaasError> {
        if self.take(sign)? { Ok(()) } else { Err(self.lacks(expected)) }
    }

    /// Parses a bare word or a quoted string.
    fn text(&mut self, expected: &'static str) -> Result<String, JaasError> {
        if let Some(quote @ ('"' | '\'')) = self.peek()? {
            return self.quoted(quote);
        }
        let ends_word = |c: char| c.is_whitespace() || "{};=\"'/".contains(c);
        let len = self.rest.find(ends_word).unwrap_or(self.rest.len());
        let word = self.rest[..len].to_owned();
        self.advance(len);
        (len > 0).then_some(word).ok_or(self.lacks(expected))
    }

    fn quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let unclosed = self.lacks("a closing quote");
        let rest = &self.rest[1..];
        let mut is_escaped = false;
        let ends_text = |c: char| {
            let ends = !is_escaped && (c == quote || LINE_ENDS.contains(&c));
            is_escaped = !is_escaped && c == '\\';
            ends
        };
        let len = rest.find(ends_text).filter(|len| rest[*len..].starts_with(quote)).ok_or(unclosed)?;
        let mut chars = rest[..len].chars().peekable();
        let mut text = String::new();
        while let Some(c) = chars.next() {
            text.extend(if c == '\\' { unescape(&mut chars) } else { Some(c) });
        }
        self.advance(len + 2);
        Ok(text)
    }
}

/// Returns the character that follows a backslash, as Java's `StreamTokenizer` reads it.
fn unescape(chars: &mut Peekable<Chars<'_>>) -> Option<char> {
    Some(match chars.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        first @ '0'..='7' => {
            let mut code = first.to_digit(8)?;
            for _ in 0..if first <= '3' { 2 } else { 1 } {
                let Some(digit) = chars.next_if(|c| c.is_digit(8)) else { break };
                code = code * 8 + digit.to_digit(8)?;
            }
            char::from_u32(code)?
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(module: &LoginModule) -> Vec<(&str, &str)> {
        module.options.iter().map(|(name, value)| (name.as_str(), value.expose())).collect()
    }

    #[test]
    fn values_are_words_or_quoted_texts_with_javas_escapes() {
        let text = r#"a.B REQUIRED x=1 user_a-b.c = "p;=//\"\\\101\t" /* ; */ 'user_é@'='' ; // end"#;
        let modules = parse_modules(text).unwrap();
        assert_eq!((modules.len(), modules[0].class.as_str()), (1, "a.B"));
        assert_eq!(options(&modules[0]), [("user_a-b.c", "p;=//\"\\A\t"), ("user_é@", ""), ("x", "1")]);
    }

    #[test]
    fn a_file_has_named_sections_with_several_modules() {
        let text = "// users\nKafkaServer {\n  A required\n  user_a=\"1\";\n  B optional;\n};\nClient { };\n";
        let sections = parse_file(text).unwrap();
        assert_eq!(sections.keys().collect::<Vec<_>>(), ["Client", "KafkaServer"]);
        assert_eq!(options(&sections["KafkaServer"][0]), [("user_a", "1")]);
        assert_eq!(sections["KafkaServer"][1].class, "B");
    }

    #[test]
    fn each_kind_of_line_end_ends_a_comment_and_counts_once() {
        for end in ["\n", "\r\n", "\r"] {
            let parse = |text: &str| parse_file(&text.replace('\n', end));
            let sections = parse("// users\nS {\n A required // first\n user_a=1;\n};").unwrap();
            assert_eq!(options(&sections["S"][0]), [("user_a", "1")]);
            let error = parse("// users\nS {\n A required user_a=\"1\n\";\n};").unwrap_err();
            assert_eq!(error.to_string(), "line 3 lacks a closing quote");
        }
    }

    #[test]
    fn an_error_names_its_line_and_quotes_nothing() {
        for (text, error) in [
            (
                "S {\n A required user_a=\"secret\"\n};",
                "line 3 lacks a ; after the options of a login module",
            ),
            ("S {\n A required user_a=\"secret;\n};", "line 2 lacks a closing quote"),
            ("S { A required secret; };", "line 1 lacks a = after the name of an option"),
            ("S { A required; }", "line 1 lacks a ; after the } of a section"),
            ("S { };\nS { };", "line 2 lacks a name that no earlier section has"),
            ("/* secret", "line 1 lacks the */ of its comment"),
        ] {
            assert_eq!(parse_file(text).unwrap_err().to_string(), error);
        }
        assert!(parse_modules("").is_err() && parse_modules("A secret;").is_err());
    }
}
