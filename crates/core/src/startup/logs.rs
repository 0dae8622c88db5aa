//! Decides how far a starting broker may trust the logs in one data directory.
//!
//! Invariant: a replica that may lack flushed records wins no clean election, unless the operator has accepted the loss. A clean
//! election would make the intact replicas truncate to match it.
//!
//! The evidence grows during a startup, so the broker asks again after each step that can reveal more. It is fenced until the
//! last verdict.

/// What a starting broker knows of one data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The last process left unsynced writes, and the page cache may have been lost since.
    pub lost_unsynced: bool,
    /// The journal, which had the only durable copy of some of those writes, is missing or corrupt.
    pub lost_journal: bool,
    /// The node has run with a later state of this directory.
    pub has_missed_run: bool,
    /// Another replica knows committed records that a log lacks, and no other replica of that partition may lead.
    pub lacks_committed: bool,
    /// The directory has the only replica of some partition that may win a clean election.
    pub has_last_replica: bool,
    /// The operator has accepted that records are lost with the journal.
    pub is_loss_accepted: bool,
}

/// The records that a directory's logs are certain to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The logs have all written records.
    Written,
    /// The logs have all flushed records. Replicas with `flush.mode=async` give way to other eligible replicas.
    Flushed,
    /// The logs may lack flushed records. All replicas give way to other eligible replicas.
    Nothing,
}

/// What the broker does with a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The startup continues. An old copy gets a new id first, so that the controller no longer relies on its replicas.
    Start { trust: Trust, is_old_copy: bool },
    /// The startup fails, and the directory keeps its id, so that the operator can still restore the journal.
    RefuseLostJournal,
    /// The startup fails, and the directory gets a new id. The next startup then distrusts all its logs, even if the replica with
    /// the evidence is down.
    RefuseOldCopy,
}

/// Returns the verdict on a data directory.
pub fn decide(evidence: Evidence) -> Verdict {
    if evidence.lacks_committed {
        return Verdict::RefuseOldCopy;
    }
    if evidence.lost_journal && evidence.has_last_replica && !evidence.is_loss_accepted {
        return Verdict::RefuseLostJournal;
    }

    let trust = if evidence.lost_journal {
        Trust::Nothing
    } else if evidence.lost_unsynced {
        Trust::Flushed
    } else {
        Trust::Written
    };
    Verdict::Start { trust, is_old_copy: evidence.has_missed_run }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn start(trust: Trust, is_old_copy: bool) -> Verdict {
        Verdict::Start { trust, is_old_copy }
    }

    /// The columns are the fields of [`Evidence`], in their order: `y` is true, `n` is false, and `-` is either.
    const TABLE: &[(&str, Verdict)] = &[
        ("n n n n - -", start(Trust::Written, false)),
        ("y n n n - -", start(Trust::Flushed, false)),
        ("n n y n - -", start(Trust::Written, true)),
        ("y n y n - -", start(Trust::Flushed, true)),
        ("- y n n n -", start(Trust::Nothing, false)),
        ("- y y n n -", start(Trust::Nothing, true)),
        ("- y - n y n", Verdict::RefuseLostJournal),
        ("- y n n y y", start(Trust::Nothing, false)),
        ("- y y n y y", start(Trust::Nothing, true)),
        ("- - - y - -", Verdict::RefuseOldCopy),
    ];

    fn fits(row: &str, facts: [bool; 6]) -> bool {
        row.split(' ').zip(facts).all(|(cell, fact)| cell == "-" || (cell == "y") == fact)
    }

    #[test]
    fn each_combination_of_evidence_has_the_verdict_of_exactly_one_row() {
        for bits in 0..1_u8 << 6 {
            let facts: [bool; 6] = std::array::from_fn(|column| (bits >> column) & 1 == 1);
            let evidence = Evidence {
                lost_unsynced: facts[0],
                lost_journal: facts[1],
                has_missed_run: facts[2],
                lacks_committed: facts[3],
                has_last_replica: facts[4],
                is_loss_accepted: facts[5],
            };
            let rows = TABLE.iter().filter(|(row, _)| fits(row, facts));
            let expected: Vec<Verdict> = rows.map(|(_, verdict)| *verdict).collect();
            assert_eq!(expected, [decide(evidence)], "{evidence:?}");
        }
    }
}
