//! Requests and batches from the network: valid, corrupt and arbitrary.

mod arbitrary_bytes;
mod codec;
mod counting;
mod golden;
mod layout;
mod old_clients;
mod responses;
mod strings;
