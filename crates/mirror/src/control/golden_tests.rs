//! The golden bytes of mirror calls and their responses. [`norn_golden`] explains how to add a sample.

use norn_core::{group::LocalOffset, metadata::ConfigMap, mirror::progress::Copied};
use norn_protocol::types::PartitionId;

use super::{
    calls::{Call, ProbeFailure},
    mailbox::Reply,
    probe::Probed,
};
use norn_golden::Golden;

#[test]
fn calls_and_responses_keep_their_encoding() {
    let mut golden = Golden::open("mirror-calls");
    golden.json::<Call>("Call");
    golden.json::<Result<Probed, ProbeFailure>>("Probe-answer");
    golden.json::<Reply>("Report-answer");
    golden.json::<Vec<(PartitionId, Copied)>>("Copied-answer");
    golden.json::<Vec<(i16, Vec<LocalOffset>)>>("LookUp-answer");
    golden.json::<ConfigMap>("Defaults-answer");
    golden.check();
}
