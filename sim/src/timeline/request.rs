//! Follows one client request through the nodes.

use std::collections::BTreeSet;

use super::{Timeline, us};

/// Findings round times to milliseconds.
const ROUNDED_US: u64 = 1_000;

impl Timeline {
    /// The events from the send of a request to its end, in lines that begin with their times. The request is the one of the node
    /// `client` that is under way at `at_us`, and was sent nearest to it. `None` if there is none.
    ///
    /// Brokers do not log which request they are working on. The lines therefore include everything that the receiving broker
    /// does meanwhile, and what the other brokers do with the logs that it appends to.
    pub fn request(&self, client: &str, at_us: u64) -> Option<Vec<String>> {
        let own = self.tracks.iter().position(|track| track == client)?;
        let under_way = self.requests.iter().filter(|(track, sent, done, ..)| {
            *track == own && *sent <= at_us + ROUNDED_US && at_us <= done + ROUNDED_US
        });
        let (_, sent, done, api, ended, requested) =
            under_way.min_by_key(|(_, sent, ..)| sent.abs_diff(at_us))?;
        let span = *sent..=*done;
        let requested = (*requested)?;
        let broker = &self.tracks[requested];

        let mut lines = vec![(*sent, format!("{client}: sends {api} to {broker}"))];
        for (src, dst, left, arrived, bytes) in &self.messages {
            if span.contains(left) && [(own, requested), (requested, own)].contains(&(*src, *dst)) {
                let src = &self.tracks[*src];
                let dst = &self.tracks[*dst];
                lines.push(match arrived {
                    Some(at) => {
                        (*at, format!("{dst}: receives {bytes} bytes from {src} after {} µs", at - left))
                    }
                    None => (*left, format!("{src}: sends {bytes} bytes to {dst}, which are lost")),
                });
            }
        }

        let faults = self.faults.iter().filter(|(from, to, ..)| from <= done && sent <= to);
        lines.extend(faults.map(|(from, _, _, fault)| (*from, format!("simulator: {fault}"))));
        let mut appended = BTreeSet::new();
        for (node, line) in self.log.iter().filter(|(_, line)| span.contains(&us(line.at))) {
            if node == broker && line.message == "records appended" {
                appended.extend(line.field("log"));
            }
            if node == broker || line.field("log").is_some_and(|log| appended.contains(log)) {
                lines.push((us(line.at), format!("{node}: {}", line.text())));
            }
        }

        let outcome = if ended.is_empty() { "answered" } else { ended };
        lines.push((*done, format!("{client}: {api}: {outcome}")));
        lines.sort_by_key(|(at, _)| *at);
        Some(lines.into_iter().map(|(at, text)| format!("{:11.6}s {text}", at as f64 / 1e6)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_its_own_messages_and_its_end() {
        let request =
            |sent, done, ended: &str| (2, sent, done, "Produce v9".to_owned(), ended.to_owned(), Some(0));
        let timeline = Timeline {
            tracks: ["broker-1", "broker-2", "client-0"].map(str::to_owned).into(),
            requests: vec![request(1_000, 90_000, ""), request(20_000, 50_000, "timed out")],
            messages: vec![
                (2, 0, 20_000, Some(20_300), 70),
                (2, 1, 21_000, None, 5),
                (0, 2, 30_000, None, 9),
            ],
            ..Timeline::default()
        };
        let expected = [
            "   0.020000s client-0: sends Produce v9 to broker-1",
            "   0.020300s broker-1: receives 70 bytes from client-0 after 300 µs",
            "   0.030000s broker-1: sends 9 bytes to client-0, which are lost",
            "   0.050000s client-0: Produce v9: timed out",
        ];
        assert_eq!(timeline.request("client-0", 20_000).unwrap(), expected);
        assert_eq!(timeline.request("client-0", 200_000), None);
    }
}
