//! Limits the number of open connections: in total (`max.connections`), and from one IP address
//! (`max.connections.per.ip` and its overrides).

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use norn_env::pending::PendingWork;
use norn_env::sync::Mutex;

/// Counts the open connections of all listeners.
#[derive(Clone)]
pub struct OpenConnections {
    by_ip: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    pending_work: Arc<PendingWork>,
}

impl Default for OpenConnections {
    fn default() -> Self {
        OpenConnections {
            by_ip: Arc::default(),
            pending_work: Arc::new(PendingWork::of("client connections")),
        }
    }
}

/// The current limits. Both settings can change while the broker runs.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub max: usize,
    pub per_ip_max: usize,
}

/// Counts one connection as open until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    ip: IpAddr,
    by_ip: Arc<Mutex<BTreeMap<IpAddr, usize>>>,
    pending_work: Arc<PendingWork>,
}

impl OpenConnections {
    /// Returns a permit for a connection from `ip`, or the setting whose limit is reached. A lowered limit closes no connection.
    /// `own_max` is the address's entry in `max.connections.per.ip.overrides`.
    pub fn admit(
        &self,
        ip: IpAddr,
        limits: ConnectionLimits,
        own_max: Option<usize>,
    ) -> Result<ConnectionPermit, String> {
        let ConnectionLimits { max, per_ip_max } = limits;
        let mut by_ip = self.by_ip.lock();
        if by_ip.values().sum::<usize>() >= max {
            return Err(format!("max.connections={max}"));
        }
        let from_ip = by_ip.get(&ip).copied().unwrap_or(0);
        if from_ip >= own_max.unwrap_or(per_ip_max) {
            return Err(match own_max {
                Some(own_max) => format!("max.connections.per.ip.overrides={ip}:{own_max}"),
                None => format!("max.connections.per.ip={per_ip_max}"),
            });
        }
        by_ip.insert(ip, from_ip + 1);
        self.pending_work.show(|| [("addresses", by_ip.len())]);
        Ok(ConnectionPermit { ip, by_ip: self.by_ip.clone(), pending_work: self.pending_work.clone() })
    }

    pub fn count(&self) -> usize {
        self.by_ip.lock().values().sum()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut by_ip = self.by_ip.lock();
        match by_ip.get_mut(&self.ip) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                by_ip.remove(&self.ip);
            }
        }
        self.pending_work.show(|| [("addresses", by_ip.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_in_total_and_for_each_address() {
        let open = OpenConnections::default();
        let limits = ConnectionLimits { max: 3, per_ip_max: 2 };
        let [a, b] = [[127, 0, 0, 1], [127, 0, 0, 2]].map(IpAddr::from);
        let first = open.admit(a, limits, None).unwrap();
        let _second = open.admit(a, limits, None).unwrap();
        assert_eq!(open.admit(a, limits, None).unwrap_err(), "max.connections.per.ip=2");
        let _third = open.admit(b, limits, None).unwrap();
        assert_eq!(open.admit(b, limits, None).unwrap_err(), "max.connections=3");
        drop(first);
        assert_eq!(open.count(), 2);
        assert!(open.admit(a, limits, None).is_ok());
        assert_eq!(
            open.admit(a, limits, Some(1)).unwrap_err(),
            "max.connections.per.ip.overrides=127.0.0.1:1"
        );
        assert!(open.admit(a, ConnectionLimits { per_ip_max: 0, ..limits }, Some(2)).is_ok());
    }
}
