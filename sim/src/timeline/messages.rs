//! The messages between nodes: each write to a connection, and when its last byte arrived.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use norn_env::sim::recording::Recorded;

use super::{Tracks, us};

/// The tracks of sender and receiver, when the message was sent, when it arrived (`None` if it was lost), and its bytes.
pub type Message = (usize, usize, u64, Option<u64>, u64);

/// Matches arrivals with what was sent. Messages within one node are left out.
pub fn matched(recorded: &[(Duration, Recorded)], tracks: &Tracks) -> Vec<Message> {
    let mut messages: Vec<Message> = vec![];
    // The messages in transit of each direction of a connection, with the bytes that have not arrived.
    let mut transit: BTreeMap<(u64, usize), VecDeque<(usize, u64)>> = BTreeMap::new();
    for (at, event) in recorded {
        match event {
            Recorded::Sent { conn, side, src, dst, len } if src != dst && *len > 0 => {
                transit.entry((*conn, *side)).or_default().push_back((messages.len(), *len));
                messages.push((tracks.for_node(*src), tracks.for_node(*dst), us(*at), None, *len));
            }
            Recorded::Arrived { conn, side, len } => {
                let Some(sent) = transit.get_mut(&(*conn, *side)) else { continue };
                let mut arrived = *len;
                while let Some((message, missing)) = sent.front_mut() {
                    let part = arrived.min(*missing);
                    arrived -= part;
                    *missing -= part;
                    if *missing > 0 {
                        break;
                    }
                    messages[*message].3 = Some(us(*at));
                    sent.pop_front();
                }
            }
            _ => {}
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_arrives_with_its_last_byte() {
        let sent = |ms, side, len| {
            let (src, dst) = if side == 0 { (1, 2) } else { (2, 1) };
            (Duration::from_millis(ms), Recorded::Sent { conn: 9, side, src, dst, len })
        };
        let arrived = |ms, side, len| (Duration::from_millis(ms), Recorded::Arrived { conn: 9, side, len });
        let tracks = Tracks { names: vec!["a".into(), "b".into()], of: [(1, 0), (2, 1)].into() };
        let recorded = [
            sent(1, 0, 10),
            sent(2, 0, 5),
            sent(3, 1, 4),
            arrived(4, 0, 7),
            arrived(5, 1, 4),
            arrived(6, 0, 4),
        ];
        let expected =
            [(0, 1, 1_000, Some(6_000), 10), (0, 1, 2_000, None, 5), (1, 0, 3_000, Some(5_000), 4)];
        assert_eq!(matched(&recorded, &tracks), expected);
    }
}
