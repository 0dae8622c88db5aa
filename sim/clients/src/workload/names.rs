//! Names for reports: of the clients that do not belong to the plan, and of error codes.

use kafka_protocol::ResponseError;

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

/// Kafka's name of an error code, such as `NOT_LEADER_OR_FOLLOWER`.
pub fn error(code: i16) -> Option<String> {
    let error =
        ResponseError::try_from_code(code).filter(|error| !matches!(error, ResponseError::Unknown(_)))?;
    let mut name = String::new();
    for letter in format!("{error:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    Some(name)
}

/// Replaces the numbers of the setup client and the final reader in `text` by their names, and adds the name to each error code.
pub fn with_names(text: &str) -> String {
    let text = ["error ", "error_code: "]
        .into_iter()
        .fold(text.to_owned(), |text, mark| with_error_names(&text, mark));
    [FINAL_READER, SETUP]
        .into_iter()
        .fold(text, |text, number| text.replace(&format!("client {number}"), &client(number)))
}

/// Appends the error's name to each code that follows `mark`.
fn with_error_names(text: &str, mark: &str) -> String {
    let mut named = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(mark) {
        let (before, after) = rest.split_at(at + mark.len());
        let len = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(after.len());
        let word;
        (word, rest) = after.split_at(len);
        named.extend([before, word]);
        // The operating system's error numbers are not Kafka error codes.
        if before.ends_with("os error ") {
            continue;
        }
        if let Some(name) = word.parse().ok().and_then(error) {
            named.push_str(&format!(" ({name})"));
        }
    }
    named + rest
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

    #[test]
    fn error_codes_get_their_names_in_kafka() {
        assert_eq!(
            with_names("with error 19: no; error -1, error_code: 6, error 3"),
            "with error 19 (NOT_ENOUGH_REPLICAS): no; error -1 (UNKNOWN_SERVER_ERROR), \
             error_code: 6 (NOT_LEADER_OR_FOLLOWER), error 3 (UNKNOWN_TOPIC_OR_PARTITION)"
        );
        let others = "an error was logged: I/O error (os error 5), error_code: 0, error 9999, error 5s, error é, error ";
        assert_eq!(with_names(others), others);
    }
}
