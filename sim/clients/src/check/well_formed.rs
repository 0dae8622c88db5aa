//! `well-formed`: each response on a connection answers the next request, and decodes in its version.

use super::{CheckContext, Event, Log};

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    let malformed = |event: &Event| match event {
        Event::Malformed { client, detail, at } => {
            Some(format!("client {client} at {:.3} s: {detail}", at.as_secs_f64()))
        }
        _ => None,
    };
    log.events.iter().filter_map(malformed).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn a_malformed_response_is_reported() {
        let events =
            [Event::Malformed { client: 1, detail: "correlation 3 after 1".to_owned(), at: secs(1) }];
        assert_eq!(check(&Log::new(&events), &ctx()).len(), 1);
        assert!(check(&Log::new(&[]), &ctx()).is_empty());
    }
}
