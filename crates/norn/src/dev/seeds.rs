//! Ranges of seeds, and the command line that repeats one seed.

use std::ops::Range;

/// The flags with a value that a repetition omits. With `--junit`, it would replace the results of all seeds.
const DROPPED_FLAGS: [&str; 3] = ["--seed", "--seeds", "--junit"];

/// Parses `FROM..TO`. As in `norn-sim`, the end is excluded.
pub(super) fn range(text: &str) -> Result<Range<u64>, &'static str> {
    const FORM: &str = "expected FROM..TO, such as 1..51 for fifty seeds";
    let (from, to) = text.split_once("..").ok_or(FORM)?;
    let number = |digits: &str| digits.trim().parse::<u64>().map_err(|_| FORM);
    let range = number(from)?..number(to)?;
    if range.is_empty() {
        return Err("the range is empty, since its end is excluded; --seed runs a single seed");
    }
    Ok(range)
}

/// A command line for a shell: the `arguments` of this process, with `seed` in place of their seeds.
pub(super) fn repeating(mut arguments: impl Iterator<Item = String>, seed: u64) -> String {
    let mut words = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--" => break,
            "--keep-going" => {}
            flag if DROPPED_FLAGS.contains(&flag) => drop(arguments.next()),
            flag if flag.split_once('=').is_some_and(|(name, _)| DROPPED_FLAGS.contains(&name)) => {}
            word => words.push(quoted(word)),
        }
    }
    words.push(format!("--seed {seed}"));

    let command: Vec<String> = arguments.map(|word| quoted(&word)).collect();
    if !command.is_empty() {
        words.push("--".to_owned());
        words.extend(command);
    }
    words.join(" ")
}

fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,@+".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_excludes_its_end_and_is_not_empty() {
        assert_eq!(range("1..50"), Ok(1..50));
        for text in ["7", "7..7", "8..7", "1..", "1..=5", "-1..5"] {
            assert!(range(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_seeds_before_the_command_are_replaced() {
        for seeds in
            ["", "--seed 1", "--seed=1", "--seeds 1..9 --keep-going --junit a", "--junit=a --seeds=1..9"]
        {
            let line = format!("norn dev {seeds} --faults -- test --seed 3 a'b $c");
            let repeated = repeating(line.split_whitespace().map(str::to_owned), 7);
            assert_eq!(repeated, r"norn dev --faults --seed 7 -- test --seed 3 'a'\''b' '$c'");
        }
    }
}
