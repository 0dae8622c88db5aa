//! Tests of the transaction coordinator: its records, its rules one by one, and random histories.

mod histories;
mod records;
mod rig;
mod rules;
