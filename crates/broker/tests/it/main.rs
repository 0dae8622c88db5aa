//! Tests of a running broker: requests over a real connection, and the responses. All are in one binary, since linking the
//! broker takes longer than running the tests.

mod admin_apis;
mod budgets;
mod cluster;
mod committed_offsets;
mod disks;
mod embedded;
mod every_version;
mod fetch;
mod isolation;
mod levels;
mod log_dirs;
mod offline;
mod old_clients;
mod quotas;
mod records;
mod requests;
mod response_fields;
mod settings;
mod support;
mod transactional_offsets;
mod txn_coordinator;
