//! Tests of changes in the metadata that arrive while the log is busy.

use super::*;

#[test]
fn settings_that_change_while_a_log_is_opened_apply_to_the_log() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        assert_eq!(setup.log.config().retention_bytes, Some(1));
        setup.state.context.config.retention_bytes = None;
        let actor = Actor::new(setup);
        assert_eq!(actor.log.config().retention_bytes, None);
    });
}
