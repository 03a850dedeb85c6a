//! Removes the unknown fields of a protobuf message. Stock etcd copies them from a request into the
//! log, including some that prost cannot skip: deeply nested or mismatched groups, invalid field
//! numbers, overlong varints, and known numbers with another wire type.

use std::{mem, sync::LazyLock};

use bytes::Bytes;
use prost::encoding::{self, WireType};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

const VARINT_BYTES_MAX: usize = 10;

static MESSAGES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(wire::LOG_DESCRIPTORS).expect("the build wrote valid descriptors")
});

/// A message that is being copied.
struct Level<'a> {
    descriptor: MessageDescriptor,
    /// Its field number in the enclosing message.
    number: u32,
    unread: &'a [u8],
    kept: Vec<u8>,
}

/// Returns `encoded`, a message with the full name `message`, with only its known fields. Returns
/// `None` if it is malformed. Does not recurse.
pub(crate) fn remove(message: &str, encoded: &[u8]) -> Option<Bytes> {
    let descriptor = MESSAGES.get_message_by_name(message)?;
    let mut level = Level { descriptor, number: 0, unread: encoded, kept: Vec::new() };
    let mut enclosing: Vec<Level<'_>> = Vec::new();
    loop {
        if level.unread.is_empty() {
            let Some(mut outer) = enclosing.pop() else { return Some(level.kept.into()) };
            encoding::bytes::encode(level.number, &level.kept, &mut outer.kept);
            level = outer;
            continue;
        }
        let start = level.unread;
        let key = varint(&mut level.unread)?;
        let content = take_value(key, &mut level.unread)?;
        let Some(field) = known_field(&level.descriptor, key) else { continue };
        if let Kind::Message(descriptor) = field.kind() {
            let inner =
                Level { descriptor, number: field.number(), unread: content, kept: Vec::new() };
            enclosing.push(mem::replace(&mut level, inner));
        } else {
            level.kept.extend(&start[..start.len() - level.unread.len()]);
        }
    }
}

/// The logged messages have no packed fields, so each field has one wire type.
fn known_field(message: &MessageDescriptor, key: u64) -> Option<FieldDescriptor> {
    let field = message.get_field(u32::try_from(key >> 3).ok()?)?;
    (Some(field.kind().wire_type()) == wire_type(key)).then_some(field)
}

fn wire_type(key: u64) -> Option<WireType> {
    WireType::try_from(key & 7).ok()
}

/// Consumes the value that follows `key`. The result is the content of a length-delimited value.
fn take_value<'a>(mut key: u64, unread: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut open_groups: usize = 0;
    loop {
        let mut length = 0;
        match wire_type(key)? {
            WireType::Varint => _ = varint(unread)?,
            WireType::ThirtyTwoBit => length = 4,
            WireType::SixtyFourBit => length = 8,
            WireType::LengthDelimited => length = usize::try_from(varint(unread)?).ok()?,
            WireType::StartGroup => open_groups += 1,
            WireType::EndGroup => open_groups = open_groups.checked_sub(1)?,
        }
        let content = unread.split_off(..length)?;
        if open_groups == 0 {
            return Some(content);
        }
        key = varint(unread)?;
    }
}

/// Like Go's generated code, ignores the bits beyond 64. prost rejects them.
fn varint(unread: &mut &[u8]) -> Option<u64> {
    let last = unread.iter().take(VARINT_BYTES_MAX).position(|byte| *byte < 0x80)?;
    let bytes = unread.split_off(..=last)?;
    Some(bytes.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}
