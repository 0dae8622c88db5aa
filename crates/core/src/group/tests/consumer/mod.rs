//! Tests consumer groups: the commands of their scripts, random runs, large groups, slow patterns, and records with their sizes.

mod client;
mod large;
mod model;
mod patterns;
mod records;
pub(super) mod script;
mod sizes;
mod stale;

use bytes::Bytes;

use crate::record_format::{Reader, Writer};

/// Classic members consume this topic.
const CLASSIC_TOPIC: &str = "a";

/// Version 1 of a classic member's subscription.
fn classic_subscription(owned: &[i32]) -> Bytes {
    let mut writer = Writer::new(1);
    writer.i32(1);
    writer.string(CLASSIC_TOPIC);
    writer.i32(-1);
    write_partitions(&mut writer, owned);
    writer.finish()
}

/// Version 1 of a classic member's assignment.
fn classic_assignment(partitions: &[i32]) -> Bytes {
    let mut writer = Writer::new(1);
    write_partitions(&mut writer, partitions);
    writer.i32(-1);
    writer.finish()
}

fn write_partitions(writer: &mut Writer, partitions: &[i32]) {
    writer.i32(1);
    writer.string(CLASSIC_TOPIC);
    writer.i32(partitions.len() as i32);
    for partition in partitions {
        writer.i32(*partition);
    }
}

/// The partitions in an assignment; `None` if the bytes are something else.
fn assigned_partitions(bytes: &[u8]) -> Option<Vec<i32>> {
    let mut reader = Reader::new(bytes.strip_prefix(&[0, 1])?);
    let partitions = read_partitions(&mut reader)?;
    (reader.i32() == Ok(-1)).then_some(partitions)
}

/// The partitions that a subscription claims; `None` if the bytes are something else.
fn owned_partitions(bytes: &[u8]) -> Option<Vec<i32>> {
    read_partitions(&mut Reader::new(bytes.strip_prefix(b"\0\x01\0\0\0\x01\0\x01a\xff\xff\xff\xff")?))
}

fn read_partitions(reader: &mut Reader) -> Option<Vec<i32>> {
    if reader.array_len(false).ok()? == 0 {
        return Some(Vec::new());
    }
    reader.string(false).ok()?;
    (0..reader.array_len(false).ok()?).map(|_| reader.i32().ok()).collect()
}
