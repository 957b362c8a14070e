//! The wire format of protobuf, without a schema.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

use crate::{Error, invalid};

#[derive(Clone, Copy)]
pub(super) enum Item<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
}

/// The fields of one message with their numbers, in the stored order.
pub(super) struct Message<'a> {
    pub(super) items: Vec<(u32, Item<'a>)>,
}

pub(super) fn damaged() -> Error {
    invalid("its protobuf is damaged")
}

impl<'a> Message<'a> {
    pub(super) fn parse(mut rest: &'a [u8]) -> Result<Self, Error> {
        let mut items = Vec::new();
        while !rest.is_empty() {
            items.push(read(&mut rest).ok_or_else(damaged)?);
        }
        Ok(Self { items })
    }

    pub(super) fn all(&self, number: u32) -> impl Iterator<Item = Item<'a>> {
        self.items.iter().filter(move |(own, _)| *own == number).map(|(_, item)| *item)
    }

    /// Empty if the field is missing.
    pub(super) fn bytes(&self, number: u32) -> Result<&'a [u8], Error> {
        self.all(number).last().map_or(Ok(&[]), Item::bytes)
    }

    /// 0 if the field is missing.
    pub(super) fn int(&self, number: u32) -> Result<i64, Error> {
        self.all(number).last().map_or(Ok(0), Item::int)
    }
}

impl<'a> Item<'a> {
    pub(super) fn bytes(self) -> Result<&'a [u8], Error> {
        if let Self::Bytes(bytes) = self { Ok(bytes) } else { Err(damaged()) }
    }

    pub(super) fn int(self) -> Result<i64, Error> {
        if let Self::Varint(number) = self { Ok(number.cast_signed()) } else { Err(damaged()) }
    }
}

fn read<'a>(rest: &mut &'a [u8]) -> Option<(u32, Item<'a>)> {
    let (number, wire_type) = decode_key(rest).ok()?;
    let item = match wire_type {
        WireType::Varint => Item::Varint(decode_varint(rest).ok()?),
        WireType::SixtyFourBit => {
            Item::Fixed64(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?))
        }
        WireType::ThirtyTwoBit => {
            Item::Fixed32(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?))
        }
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
            Item::Bytes(rest.split_off(..length)?)
        }
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, item))
}

pub(super) fn write(number: u32, item: Item<'_>, to: &mut Vec<u8>) {
    match item {
        Item::Varint(value) => {
            encode_key(number, WireType::Varint, to);
            encode_varint(value, to);
        }
        Item::Fixed64(value) => {
            encode_key(number, WireType::SixtyFourBit, to);
            to.extend(value.to_le_bytes());
        }
        Item::Fixed32(value) => {
            encode_key(number, WireType::ThirtyTwoBit, to);
            to.extend(value.to_le_bytes());
        }
        Item::Bytes(bytes) => {
            encode_key(number, WireType::LengthDelimited, to);
            encode_varint(bytes.len() as u64, to);
            to.extend(bytes);
        }
    }
}
