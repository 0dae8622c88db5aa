//! The key stores and token providers that settings name, for brokers and clients alike.

pub mod keys;
pub mod oauth;
