//! The nodes of `norn dev`: child processes that run `norn serve`, with their settings and their data.

#![allow(clippy::disallowed_methods, reason = "the simulation does not run this module")]

mod data;
mod health;
mod launcher;
mod nodes;
pub(super) mod scratch;
mod settings;

pub(super) use data::{DataDir, DataError};
pub(super) use launcher::Launcher;
pub(super) use nodes::{NodeError, Nodes};
pub(super) use settings::{Addresses, SettingError, check_settings};
