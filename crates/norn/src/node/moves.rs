//! What the commands that wait for moves share.

use norn_env::clock::{self, Duration};

use crate::output::size;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pauses between polls. They grow, so that a short operation returns quickly and a long one causes little load.
pub(crate) struct Polling {
    pause: Duration,
}

impl Polling {
    pub fn start() -> Polling {
        Polling { pause: PAUSE_MIN }
    }

    pub async fn pause(&mut self) {
        clock::sleep(self.pause).await;
        self.pause = PAUSE_MAX.min(self.pause + self.pause / 10);
    }
}

/// Formats the total bytes of moves. A move has `None` if its size is unknown.
pub(crate) fn total_size(moves: impl Iterator<Item = Option<u64>>) -> String {
    let moves: Vec<Option<u64>> = moves.collect();
    let known = size(moves.iter().flatten().sum());
    if moves.contains(&None) { format!("at least {known}") } else { known }
}
