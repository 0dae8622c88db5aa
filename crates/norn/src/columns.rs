//! Output for people and for `awk`: tables with aligned columns, two blanks between them, and no empty cells.

/// A longer cell does not widen its column. Clients choose ids of up to 32,767 bytes, and one of them must not pad all rows.
const WIDTH_MAX: usize = 256;

/// A number with its noun: "1 partition", "2 partitions".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A table with a heading.
pub struct Columns {
    rows: Vec<Vec<String>>,
}

impl Columns {
    /// Creates a table without rows.
    pub fn new(heading: &[&str]) -> Columns {
        Columns { rows: vec![heading.iter().map(|cell| (*cell).to_owned()).collect()] }
    }

    /// Adds a row. Empty cells become dashes, so that each row has the same number of columns for `awk`.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let non_empty = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        self.rows.push(cells.into_iter().map(non_empty).collect());
    }
}

impl std::fmt::Display for Columns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            self.rows
                .iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .filter(|width| *width <= WIDTH_MAX)
                .max()
                .unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        for row in &self.rows {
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
    use super::Columns;

    #[test]
    fn cells_are_aligned_and_never_empty() {
        let mut columns = Columns::new(&["TOPIC", "LAG"]);
        columns.row(["a-long-name".to_owned(), "7".to_owned()]);
        columns.row(["é".to_owned(), String::new()]);
        assert_eq!(columns.to_string(), "TOPIC        LAG\na-long-name  7\né            -\n");
    }

    #[test]
    fn a_very_long_cell_is_complete_and_pads_no_other_row() {
        let (mut columns, long) = (Columns::new(&["ID", "STATE"]), "x".repeat(100_000));
        columns.row([long.clone(), "Empty".to_owned()]);
        assert_eq!(columns.to_string(), format!("ID  STATE\n{long}  Empty\n"));
    }
}
