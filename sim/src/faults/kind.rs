//! The families of fault kinds.

use strum::VariantArray;

use super::FaultKind::{self, *};
use super::operator;

impl FaultKind {
    pub const ALL: &[Self] = Self::VARIANTS;
    /// The kinds that destroy flushed records on a disk.
    pub const CORRUPTIONS: &[Self] =
        &[BitFlip, DiskReplace, DiskRestore, FileCorruption, LogCorruption, PartialCopy, SegmentLoss];

    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether the kind is an action of the operator.
    pub fn is_change(self) -> bool {
        operator::KINDS.iter().any(|row| row.contains(&self))
    }

    /// Whether the kind affects the link between two nodes.
    pub fn is_of_peers(self) -> bool {
        [PeerSlow, PeerLoss, PeerCut, PeerThrottle, PeerReset, PeerMisresolved].contains(&self)
    }

    /// Whether the kind affects a node's links to clients.
    pub fn is_of_links(self) -> bool {
        [LinkSlow, LinkLoss, LinkCut, LinkReset].contains(&self)
    }

    /// Whether the kind affects only clients, or their links.
    pub fn is_of_clients(self) -> bool {
        self.is_of_links() || [ClientCrash, ClientPause].contains(&self)
    }

    pub fn is_of_store(self) -> bool {
        [StoreSlow, StoreStall, StoreError, StoreCorruption, StoreLatePut].contains(&self)
            || [StoreFull, StoreFalseMiss, ObjectCorruption].contains(&self)
    }

    pub fn is_of_tls(self) -> bool {
        [TlsRotation, TlsExpiry, TlsFileCorruption, TlsStall, TlsUnknownPeer, SecureCluster].contains(&self)
    }

    /// Whether the kind makes disk operations hang.
    pub fn is_disk_stall(self) -> bool {
        [DiskStall, LogStall, WriteStall].contains(&self)
    }

    pub fn delays_disk(self) -> bool {
        self.is_disk_stall() || self == DiskSlow
    }

    /// Whether the kind delays disk operations, or makes them fail.
    pub fn hinders_disk(self) -> bool {
        self.delays_disk() || [DiskError, DiskFull].contains(&self)
    }
}
