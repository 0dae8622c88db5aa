//! The security setup of a world's ports. The brokers' settings are derived from it at each startup, so one field disables it.

use norn_clients::workload::access_plan::AccessPlan;
use serde::{Deserialize, Serialize};

use super::Tape;
use super::tls::Tls;
use crate::faults::Fault;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Security {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// SASL for clients, with ACLs and quotas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<AccessPlan>,
}

impl Security {
    /// Whether all ports are open to anyone.
    pub fn is_off(&self) -> bool {
        *self == Self::default()
    }
}

impl Tape {
    /// Returns whether the world starts without security, and enables it during the chaos phase.
    pub fn is_secured_later(&self) -> bool {
        self.world.security.tls.is_some()
            && self.faults.iter().any(|fault| fault.fault == Fault::SecureCluster)
    }
}
