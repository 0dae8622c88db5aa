//! Names of the clients that do not belong to the plan.

/// The client that does the final read.
pub const FINAL_READER: u32 = u32::MAX;
/// The client that creates the topics of the plan.
pub const SETUP: u32 = u32::MAX - 1;

/// The name of the client with this number in the history.
pub fn client(number: u32) -> String {
    match number {
        FINAL_READER => "the final reader".to_owned(),
        SETUP => "the client that creates the topics".to_owned(),
        number => format!("client {number}"),
    }
}

/// The name of the node on which the client with this number runs.
pub fn node(number: u32) -> String {
    match number {
        FINAL_READER => "reader".to_owned(),
        SETUP => "setup".to_owned(),
        number => format!("client-{number}"),
    }
}

/// Replaces the numbers of such clients in `text` by their names.
pub fn with_names(text: &str) -> String {
    [FINAL_READER, SETUP]
        .into_iter()
        .fold(text.to_owned(), |text, number| text.replace(&format!("client {number}"), &client(number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_outside_the_plan_have_names() {
        let text = "t0-1: client 4294967295 got offset 3, client 4294967294 made it, client 12 did not";
        let named = with_names(text);
        assert_eq!(
            named,
            "t0-1: the final reader got offset 3, the client that creates the topics made it, client 12 did not"
        );
    }
}
