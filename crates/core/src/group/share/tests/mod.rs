//! Tests of share groups.

mod assignor;
mod histories;
mod rig;
mod rules;
