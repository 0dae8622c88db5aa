//! Formats tables for people and for `awk`: aligned columns, two spaces between columns, and no empty cells. The same rows can be
//! printed as JSON.

use serde_json::Value;

use crate::client::ClientError;
use crate::output::{note, printable};

/// The maximum column width. A longer cell does not widen its column, because a single client-chosen id of up to 32,767 bytes
/// would pad all rows.
const WIDTH_MAX: usize = 256;
/// The most warnings about one table. A missing permission may cause one for each row.
const WARNINGS_MAX: usize = 3;

/// Formats a number with its noun: "1 partition", "2 partitions".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats an age as one word, rounded down to its two largest units: "0s", "4m10s", "3d7h".
pub fn age(ms: i64) -> String {
    let seconds = ms / 1000;
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// Prints the first errors that have left cells of a table unknown as warnings, and counts the others.
pub fn warn_of_gaps(errors: &[ClientError]) {
    for error in errors.iter().take(WARNINGS_MAX) {
        note(&format!("warning: {error}"));
    }
    if errors.len() > WARNINGS_MAX {
        note(&format!("warning: {} not shown", count(errors.len() - WARNINGS_MAX, "further warning")));
    }
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Format {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl Format {
    /// Formats the table as text, or its rows as a JSON array.
    pub fn table(self, columns: &Columns) -> String {
        self.either(|| columns.to_json(), || columns.to_string())
    }

    /// Returns one line of JSON if `--json` was given, and otherwise the text.
    pub fn either(self, json: impl FnOnce() -> Value, text: impl FnOnce() -> String) -> String {
        if self.json { format!("{}\n", json()) } else { text() }
    }
}

/// A table with a heading.
pub struct Columns {
    heading: Vec<String>,
    rows: Vec<Vec<Value>>,
}

impl Columns {
    /// Creates a table without rows.
    pub fn new(heading: &[&str]) -> Columns {
        Columns { heading: heading.iter().map(|cell| (*cell).to_owned()).collect(), rows: Vec::new() }
    }

    /// Adds a row of text.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(Value::String).collect());
    }

    /// Adds a row from an array, whose cells keep their types in JSON.
    pub fn values(&mut self, cells: Value) {
        self.rows.push(match cells {
            Value::Array(cells) => cells,
            only => vec![only],
        });
    }

    /// Returns a JSON array with one object per row. Headings become camel case, so the column IN-SYNC becomes the field
    /// `inSync`.
    pub fn to_json(&self) -> Value {
        let field = |heading: &String| {
            let mut words = heading.split('-');
            let first = words.next().unwrap_or_default().to_lowercase();
            words.fold(first, |name, word| name + &word[..1] + &word[1..].to_lowercase())
        };
        let fields: Vec<String> = self.heading.iter().map(field).collect();
        let object =
            |row: &Vec<Value>| Value::Object(fields.iter().cloned().zip(row.iter().cloned()).collect());
        Value::Array(self.rows.iter().map(object).collect())
    }
}

fn text(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::String(text) => printable(text),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

impl std::fmt::Display for Columns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Empty cells become dashes, so that each row has the same number of columns for `awk`.
        let non_empty = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        let mut rows = vec![self.heading.clone()];
        rows.extend(self.rows.iter().map(|row| row.iter().map(text).map(non_empty).collect::<Vec<_>>()));
        let width = |column: usize| {
            rows.iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .filter(|width| *width <= WIDTH_MAX)
                .max()
                .unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.heading.len()).map(width).collect();
        for row in &rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                line.push_str(&format!("{cell:width$}  "));
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Columns, age};

    #[test]
    fn an_age_is_one_word_with_its_two_largest_units() {
        let ages = [999, 59_000, 250_000, 3_600_000, 284_400_000].map(age);
        assert_eq!(ages, ["0s", "59s", "4m10s", "1h0m", "3d7h"]);
    }

    #[test]
    fn cells_are_aligned_and_never_empty() {
        let mut columns = Columns::new(&["TOPIC", "LAG"]);
        columns.row(["a-long-name".to_owned(), "7".to_owned()]);
        columns.row(["é".to_owned(), String::new()]);
        assert_eq!(columns.to_string(), "TOPIC        LAG\na-long-name  7\né            -\n");
    }

    #[test]
    fn a_very_long_cell_is_complete_and_pads_no_other_row() {
        let mut columns = Columns::new(&["ID", "STATE"]);
        let long = "x".repeat(100_000);
        columns.row([long.clone(), "Empty".to_owned()]);
        assert_eq!(columns.to_string(), format!("ID  STATE\n{long}  Empty\n"));
    }

    #[test]
    fn json_keeps_the_types_and_the_text_that_a_table_escapes() {
        let mut columns = Columns::new(&["ID", "IN-SYNC", "LAG"]);
        columns.values(json!(["a\nb", [1, 2], null]));
        assert_eq!(columns.to_string(), "ID    IN-SYNC  LAG\na\\nb  1,2      -\n");
        assert_eq!(columns.to_json(), json!([{ "id": "a\nb", "inSync": [1, 2], "lag": null }]));
    }
}
