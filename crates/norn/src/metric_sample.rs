//! Reads a line of a node's own `/metrics`, for its status page.

/// One value of a counter, or of a gauge that counts.
#[derive(Debug, PartialEq, Eq)]
pub struct Sample<'a> {
    pub name: &'a str,
    labels: Vec<(&'a str, String)>,
    pub value: u64,
}

impl Sample<'_> {
    /// Parses a line of metrics. `None` for a comment, and for a value that is negative or has a fraction.
    pub fn parse(line: &str) -> Option<Sample<'_>> {
        if line.starts_with('#') {
            return None;
        }

        let (series, value) = line.rsplit_once(' ')?;
        let value = value.parse().ok()?;
        let (name, mut rest) = series.split_once('{').unwrap_or((series, "}"));
        let mut labels = Vec::new();
        while rest != "}" {
            let (label, quoted) = rest.split_once('=')?;
            let (text, after) = unquote(quoted)?;
            labels.push((label, text));
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        Some(Sample { name, labels, value })
    }

    /// Returns the text of a label. As in Prometheus, a missing label equals an empty one.
    pub fn label(&self, name: &str) -> String {
        self.labels.iter().find(|(label, _)| *label == name).map(|(_, text)| text.clone()).unwrap_or_default()
    }
}

/// Returns the text between the quotes at the start of `quoted`, and what follows them.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let mut chars = quoted.strip_prefix('"')?.chars();
    let mut text = String::new();
    loop {
        match chars.next()? {
            '"' => return Some((text, chars.as_str())),
            '\\' => text.push(chars.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?),
            plain => text.push(plain),
        }
    }
}
