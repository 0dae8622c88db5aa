//! The text between a key and its value, in the input of `produce` and the output of `consume`.

/// Parses the argument. A tab is hard to type in a shell, so `\t` stands for one.
pub fn parse(text: &str) -> Result<String, String> {
    if text.is_empty() || text.contains('\n') {
        Err("use at least one character, and no line break".to_owned())
    } else {
        Ok(text.replace("\\t", "\t"))
    }
}
