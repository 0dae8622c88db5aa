//! Tests of share groups.

mod assignor;
mod copies;
mod histories;
mod rig;
mod rules;
