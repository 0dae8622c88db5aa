//! The JSON of tapes in files. Each item of a list, such as a fault or a client, has one line, so that people can read and edit a tape.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, PrettyFormatter, Serializer};

/// The content of a file with a tape, or with an entry of the corpus.
pub fn to_json(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut text = vec![];
    value.serialize(&mut Serializer::with_formatter(&mut text, Layout::default()))?;
    text.push(b'\n');
    Ok(text)
}

/// Indents as usual, except within the items of a list.
#[derive(Default)]
struct Layout {
    pretty: PrettyFormatter<'static>,
    /// The number of lists that have begun and not ended.
    lists: usize,
}

fn separate<W: ?Sized + Write>(out: &mut W, is_first: bool) -> io::Result<()> {
    out.write_all(if is_first { b"" } else { b", " })
}

impl Formatter for Layout {
    fn begin_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.lists += 1;
        match self.lists {
            1 => self.pretty.begin_array(out),
            _ => out.write_all(b"["),
        }
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.lists -= 1;
        match self.lists {
            0 => self.pretty.end_array(out),
            _ => out.write_all(b"]"),
        }
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, is_first: bool) -> io::Result<()> {
        match self.lists {
            1 => self.pretty.begin_array_value(out, is_first),
            _ => separate(out, is_first),
        }
    }

    fn end_array_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.pretty.end_array_value(out)
    }

    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        match self.lists {
            0 => self.pretty.begin_object(out),
            _ => out.write_all(b"{"),
        }
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        match self.lists {
            0 => self.pretty.end_object(out),
            _ => out.write_all(b"}"),
        }
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, is_first: bool) -> io::Result<()> {
        match self.lists {
            0 => self.pretty.begin_object_key(out, is_first),
            _ => separate(out, is_first),
        }
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.pretty.begin_object_value(out)
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.pretty.end_object_value(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_of_a_list_has_one_line() {
        let text = r#"{
  "faults": [
    {"at_ms": 1, "brokers": [0, 2], "span": {"end": 0.5}},
    {"at_ms": 2, "brokers": []}
  ],
  "world": {
    "none": [],
    "seed": 7
  }
}
"#;
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(String::from_utf8(to_json(&value).unwrap()).unwrap(), text);
    }
}
