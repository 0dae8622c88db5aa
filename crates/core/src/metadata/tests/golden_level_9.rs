//! The records that feature level 9 adds to the golden logs. Fields of one type differ in some record, so that swapped tags show.

use super::*;
use crate::acl::{Authorization, Mode, Policy, Principal, RegisteredAuthorization};

/// For the state that the records of level 8 leave.
pub(super) fn safe_defaults() -> Batch {
    let retention = RetentionDefaults {
        ms: Some(10),
        bytes: None,
        delete: true,
        compact: false,
        tombstone_ms: 20,
        compaction_lag_ms: 30,
        offsets_ms: 40,
    };
    let Record::RegisterBroker(plain) = broker(4, 5) else { unreachable!() };
    let registered = Broker {
        authorization: Some(authorization(Mode::Audit, true, 5)),
        retention: Some(RetentionDefaults { ms: None, bytes: Some(50), compact: true, ..retention }),
        ..plain
    };
    let placement = WantedPlacement { factor: 3, factor_min: 2, manual: [PartitionIndex(1)].into() };
    let records = vec![
        Record::FeatureLevel { level: 9 },
        Record::BrokerSettings {
            node: NodeId(2),
            epoch: BrokerEpoch(4),
            authorization: authorization(Mode::Enforce, false, 0),
            retention,
        },
        Record::RegisterBroker(registered),
        Record::TopicPlacement { id: id(1), placement },
        Record::NodeChanges(NodeChanges { drained: [1, 2].map(NodeId).into(), ..NodeChanges::default() }),
    ];
    Batch { records }
}

fn authorization(mode: Mode, allow_if_no_acl: bool, since: i64) -> RegisteredAuthorization {
    let admin = Principal::try_from("User:admin".to_owned()).unwrap();
    let policy = Policy { super_users: [admin].into(), allow_if_no_acl };
    let settings = Authorization { mode: Some(mode), policy, is_secured: !allow_if_no_acl };
    RegisteredAuthorization { settings, since: BrokerEpoch(since) }
}
