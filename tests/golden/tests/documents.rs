//! The JSON that another version may have written: stored documents, and the commands of `norn`.

use norn_core::{acl, mirror, nodes, recovery, tier};
use norn_golden::Golden;

#[test]
fn recovery_reports_keep_their_encoding() {
    let mut golden = Golden::open("recovery-reports");
    golden.json::<recovery::Report>("Report");
    golden.check();
}

#[test]
fn commands_keep_their_encoding() {
    let mut golden = Golden::open("commands");
    golden.json::<acl::Command>("acl");
    golden.json::<mirror::api::Command>("mirror");
    golden.json::<nodes::Command>("node");
    golden.json::<tier::api::Command>("tier");
    golden.check();
}
