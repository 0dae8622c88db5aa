//! The ACLs in the image.

use std::sync::Arc;

use super::image::Image;
use crate::acl::{Acl, Acls, Mode, MODE_SETTING};

impl Image {
    /// All ACLs. Two images share the pointer unless an ACL has changed between them.
    pub fn acls(&self) -> &Arc<Acls> {
        &self.acls
    }

    /// The mode of all authorizers, if it is set for the cluster.
    pub fn authorizer_mode(&self) -> Option<Mode> {
        self.cluster_configs().get(MODE_SETTING).map(|value| Mode::of(value))
    }

    pub(super) fn add_acl(&mut self, acl: &Acl) -> Result<(), &'static str> {
        if !Arc::make_mut(&mut self.acls).insert(acl) {
            return Err("the ACL exists");
        }
        self.resized(0, acl.bytes());
        Ok(())
    }

    pub(super) fn remove_acl(&mut self, acl: &Acl) -> Result<(), &'static str> {
        if !Arc::make_mut(&mut self.acls).remove(acl) {
            return Err("there is no such ACL");
        }
        self.resized(acl.bytes(), 0);
        Ok(())
    }
}
