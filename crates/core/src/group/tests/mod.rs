//! Tests the group protocol with scripts, which have input and expected output as text, and with properties of random
//! runs.

mod consumer;
mod copied;
mod costs;
mod growth;
mod model;
mod ops;
mod script;
mod scripts;
mod transactions;
mod world;
