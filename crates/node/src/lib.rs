//! What each part of a node builds on: its connections to other nodes, the controller, security, limits, metrics and status.
//!
//! This crate knows no partition, coordinator or request handler. Each of those registers its own calls with `rpc`.

pub mod budgets;
pub mod component;
pub mod controller;
pub mod effective_config;
pub mod error;
pub mod levels;
pub mod metrics;
pub mod observation;
pub mod peers;
pub mod ports;
pub mod queue;
pub mod rpc;
pub mod security;
pub mod status;
