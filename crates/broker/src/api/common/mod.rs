//! Code that several handlers share.
//!
//! Every `request` passes `authorization` and `limits`. Its handler then reaches the owner of the state through `partitions`,
//! `coordinators`, `share` (share-partitions) or `admin` (the controller).

pub(super) mod admin;
pub(super) mod authorization;
pub(super) mod coordinators;
pub(super) mod limits;
pub(super) mod partitions;
pub(super) mod request;
pub(super) mod share;
