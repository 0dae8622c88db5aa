//! Removes operations of clients from a tape.
//!
//! A client generates each operation after the previous response, so a tape cannot list the operations. They are removed by time
//! instead: the time until the faults end is divided into slices, and a client starts no operation in a removed slice.

use std::ops::Range;

use norn_clients::workload::ClientPlan;

use crate::tape::{Tape, merged};

/// The slices per client. The last pass of a search tries each, so more would cost more runs than they save a reader.
const SLICES: u64 = 8;

/// The slices in which clients still begin operations: the index of the client, and the milliseconds. The latest come last.
pub fn active(tape: &Tape) -> Vec<(usize, Range<u64>)> {
    // The last slice reaches beyond the faults, or its client could begin one more operation just as they end.
    let end = tape.world.phases.chaos().end + 1;
    let slices = (0..SLICES).map(|slice| end * slice / SLICES..end * (slice + 1) / SLICES);
    let is_active = |client: &ClientPlan, ms: &Range<u64>| {
        client.role.can_idle()
            && !client.idle_ms.iter().any(|idle| idle.start <= ms.start && ms.end <= idle.end)
    };
    let clients = &tape.clients.clients;
    let all = slices.flat_map(|ms| (0..clients.len()).map(move |at| (at, ms.clone())));
    all.filter(|(at, ms)| is_active(&clients[*at], ms)).collect()
}

/// Makes the clients idle in all [`active`] slices but those with these indexes.
pub fn keep(tape: &mut Tape, kept: &[usize]) {
    for (_, (client, ms)) in active(tape).into_iter().enumerate().filter(|(index, _)| !kept.contains(index)) {
        let idle = &mut tape.clients.clients[client].idle_ms;
        idle.push(ms);
        *idle = merged(std::mem::take(idle));
    }
}

/// When a client is idle, as the end of a line. Empty if it never is.
pub fn idle_times(client: &ClientPlan) -> String {
    let text =
        |ms: &Range<u64>| format!(", idle from {:.1} to {:.1} s", ms.start as f64 / 1e3, ms.end as f64 / 1e3);
    client.idle_ms.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use norn_clients::check::Event;

    use super::*;
    use crate::run::{RunOptions, run};

    /// A tape of one idempotent producer and 16 s without faults.
    fn producer() -> Tape {
        let mut tape = Tape::large(1);
        tape.faults.clear();
        tape.clients = tape.clients.with_clients(&[0]);
        let phases = &mut tape.world.phases;
        phases.chaos_ms = 16_000 - phases.chaos().start;
        tape
    }

    #[test]
    fn adjacent_slices_become_one_idle_time() {
        let mut tape = producer();
        keep(&mut tape, &[0, 3, 4]);
        keep(&mut tape, &[0, 1]);
        assert_eq!(active(&tape), [(0, 0..2_000), (0, 6_000..8_000)]);
        assert_eq!(idle_times(&tape.clients.clients[0]), ", idle from 2.0 to 6.0 s, idle from 8.0 to 16.0 s");
    }

    #[test]
    fn a_client_produces_only_in_its_slices() {
        let mut tape = producer();
        keep(&mut tape, &[3, 6]);
        let report = run(tape, RunOptions { exports: true, ..RunOptions::default() });
        assert_eq!(report.findings, []);
        let slice = |event: &Event| match event {
            Event::Produced { at, .. } => Some(at.as_secs() / 2),
            _ => None,
        };
        let mut slices: Vec<_> = report.exported.unwrap().events.iter().filter_map(slice).collect();
        slices.dedup();
        assert_eq!(slices, [3, 6]);
    }
}
