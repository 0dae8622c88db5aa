//! Lowers the defaults that would take too much of a small volume.

use super::Config;

const MIB: u64 = 1 << 20;

impl Config {
    /// Limits the space that a data directory keeps for itself to about a quarter of a volume of this size. Settings that the operator
    /// has set remain.
    pub fn fit_to_volume(&mut self, volume_bytes: u64) {
        let storage = &mut self.storage;
        let shares = [
            ("log.dir.min.free.bytes", &mut storage.min_free_bytes, 10_u64),
            ("internal.reserve.bytes", &mut storage.reserve_bytes, 32),
            ("internal.journal.file.bytes", &mut storage.journal_file_bytes, 32),
        ];
        for (name, bytes, divisor) in shares {
            let share = (volume_bytes / MIB / divisor).max(1) * MIB;
            if share < *bytes && !self.values.is_stated(name) {
                *bytes = share;
                self.values.set_default(name, &share.to_string());
            }
        }
    }
}
