//! The functions in the source tree of this build, by file and line.

include!(concat!(env!("OUT_DIR"), "/functions.rs"));

/// The full name of the function that contains a location such as `crates/log/src/lib.rs:7:1`.
pub fn function_at(location: &str) -> Option<&'static str> {
    let mut parts = location.split(':');
    let file = parts.next()?;
    let line = parts.next()?.parse::<u32>().ok()?;
    let known = FUNCTIONS.binary_search_by_key(&file, |(path, _)| *path).ok()?;
    let functions = FUNCTIONS[known].1.lines().filter_map(|function| function.split_once(' '));
    let begun = functions.take_while(|(begins, _)| begins.parse::<u32>().is_ok_and(|begins| begins <= line));
    begun.last().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_map_to_functions_and_async_functions() {
        let here = format!("{}:{}:9", file!(), line!());
        assert!(function_at(&here).unwrap().starts_with("norn_sim::functions::tests::locations_map"));
        assert_eq!(function_at("sim/src/functions.rs:1:1"), None);
        assert_eq!(function_at("sim/src/nothing.rs:1:1"), None);
        let names = |file: &str| {
            (1..500).filter_map(|line| function_at(&format!("{file}:{line}:1"))).collect::<Vec<_>>()
        };
        assert!(names("sim/src/report.rs").contains(&"norn_sim::report::Report::line"));
        assert!(names("sim/src/run/waits.rs").contains(&"norn_sim::run::waits::culprits"));
    }
}
