//! Parses and creates the topics that a cluster starts with: the setting `create.topics`, and `norn dev --topic`.

use std::str::FromStr;

use norn_protocol::topic::{self, TopicNameError};

use super::change::{self, NewTopic};
use crate::client::{Client, ClientError};
use crate::preview::Preview;

/// A topic as `NAME[:PARTITIONS[:REPLICAS[:POLICY]]]`. A part that is empty or missing has the cluster's default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialTopic {
    pub name: String,
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    pub cleanup_policy: Option<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not NAME[:PARTITIONS[:REPLICAS[:POLICY]]], such as orders:6:1: {flaw}")]
pub struct InitialTopicError {
    text: String,
    flaw: Flaw,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Flaw {
    #[error("its name is invalid, since {}", .0.to_string().replace(char::is_control, "?"))]
    Name(TopicNameError),
    #[error("PARTITIONS must be a whole number, 1 to 2147483647")]
    Partitions,
    #[error("REPLICAS must be a whole number, 1 to 32767")]
    Replicas,
    #[error("POLICY must be compact or delete")]
    Policy,
}

impl FromStr for InitialTopic {
    type Err = InitialTopicError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).map_err(|flaw| InitialTopicError { text: text.to_owned(), flaw })
    }
}

fn parse(text: &str) -> Result<InitialTopic, Flaw> {
    let mut parts = text.splitn(4, ':');
    let name = parts.next().unwrap_or_default();
    topic::validate(name).map_err(Flaw::Name)?;

    let partitions = count(parts.next(), Flaw::Partitions)?;
    let replicas = count(parts.next(), Flaw::Replicas)?;
    let cleanup_policy = match parts.next() {
        None | Some("") => None,
        Some(policy @ ("compact" | "delete")) => Some(policy.to_owned()),
        Some(_) => return Err(Flaw::Policy),
    };
    Ok(InitialTopic { name: name.to_owned(), partitions, replicas, cleanup_policy })
}

fn count<T: FromStr + Default + PartialOrd>(part: Option<&str>, flaw: Flaw) -> Result<Option<T>, Flaw> {
    let Some(digits) = part.filter(|digits| !digits.is_empty()) else { return Ok(None) };
    match digits.parse::<T>() {
        Ok(number) if number > T::default() => Ok(Some(number)),
        _ => Err(flaw),
    }
}

/// Parses a list of topics separated by commas or whitespace. Surrounding quotes are stripped, because Compose keeps them in a
/// variable of the form `- NAME="VALUE"`.
pub fn parse_list(text: &str) -> Result<Vec<InitialTopic>, InitialTopicError> {
    let items = text.trim().trim_matches(['"', '\'']).split(|c: char| c == ',' || c.is_whitespace());
    items.filter(|item| !item.is_empty()).map(str::parse).collect()
}

/// Creates those of the topics that do not exist yet. Returns a line about each topic.
pub(crate) async fn create(client: &mut Client, topics: &[InitialTopic]) -> Result<String, ClientError> {
    let mut lines = String::new();
    for topic in topics {
        let policy = topic.cleanup_policy.clone().map(|policy| ("cleanup.policy".to_owned(), policy));
        let new = NewTopic {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication_factor: topic.replicas,
            configs: policy.into_iter().collect(),
        };
        lines.push_str(&change::create(client, &new, true, Preview::OFF).await?);
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(topic: &InitialTopic) -> String {
        let partitions = topic.partitions.map(|count| count.to_string()).unwrap_or_default();
        let replicas = topic.replicas.map(|count| count.to_string()).unwrap_or_default();
        format!("{}:{partitions}:{replicas}:{}", topic.name, topic.cleanup_policy.as_deref().unwrap_or(""))
    }

    #[test]
    fn a_list_may_have_quotes_blanks_and_missing_parts() {
        let topics = parse_list("\"a, b:6,c::3\nd:1:1:compact,\"").unwrap();
        let topics: Vec<String> = topics.iter().map(written).collect();
        assert_eq!(topics, ["a:::", "b:6::", "c::3:", "d:1:1:compact"]);
    }

    #[test]
    fn an_error_names_the_wrong_part() {
        assert_eq!(parse(":1"), Err(Flaw::Name(TopicNameError::Empty)));
        assert_eq!(parse("a:0"), Err(Flaw::Partitions));
        assert_eq!(parse("a:1:40000"), Err(Flaw::Replicas));
        assert_eq!(parse("a:1:1:compact:more"), Err(Flaw::Policy));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_text_is_rejected_or_reads_back_the_same(text in "(a|:|:[0-9]{1,6}|:compact|,|.){0,8}") {
            for topic in parse_list(&text).unwrap_or_default() {
                let again = parse(&written(&topic));
                prop_assert_eq!(again, Ok(topic));
            }
        }
    }
}
