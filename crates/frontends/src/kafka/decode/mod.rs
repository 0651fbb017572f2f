//! Decodes a request with `kafka-protocol`, within a bounded amount of memory.
//!
//! That crate only checks that an array has no more items than the request has bytes left. This is too weak, because a
//! request may have 100 MiB, and an item of two bytes can take about 70 in memory. The crate has no setting for a
//! limit, so the buffer that it reads from enforces one. This relies on how the crate reads, which the tests check.

use super::fields::{FatalRequestError, ITEMS_MAX};
use bytes::{Buf, Bytes, TryGetError};
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Decodable;
use kafka_protocol::protocol::buf::{ByteBuf, NotEnoughBytesError};
use std::cell::Cell;
use std::ops::Range;

/// The maximum total number of strings, byte arrays and tagged fields in one request. It exists to bound the tagged
/// fields, which the crate keeps in maps. No array item has more than three strings or byte arrays.
const SLICES_MAX: usize = 4 * ITEMS_MAX;

/// Decodes the body of a request.
///
/// # Errors
/// The request is malformed, or has too many array items or tagged fields.
pub fn decode<Q: Decodable>(
    key: ApiKey,
    version: i16,
    body: Bytes,
) -> Result<Q, FatalRequestError> {
    let mut buffer = BoundedBuffer {
        rest: body,
        last_length: Cell::new(0),
        varint: PartialVarint::default(),
        items_left: Cell::new(ITEMS_MAX),
        slices_left: SLICES_MAX,
        rejection: Cell::new(None),
    };
    Q::decode(&mut buffer, version).map_err(|error| {
        let reason = buffer.rejection.take().map_or_else(|| error.to_string(), |it| it.to_string());
        FatalRequestError::Invalid(format!("cannot decode {key:?}: {}", reason.trim_end()))
    })
}

/// A buffer that counts the array items and the slices that are read from it.
///
/// The crate reads an array's length, compares it with [`Buf::remaining`], and only then allocates. Every other method
/// that it uses is overridden here and does not call `remaining`, so that call marks the start of an array.
struct BoundedBuffer {
    rest: Bytes,
    /// The last 32-bit integer or varint that was read, taken as the length of an array.
    last_length: Cell<usize>,
    varint: PartialVarint,
    items_left: Cell<usize>,
    slices_left: usize,
    /// The reason why this buffer made the decoder fail.
    rejection: Cell<Option<FatalRequestError>>,
}

/// Follows a varint that the crate reads byte by byte.
#[derive(Default)]
struct PartialVarint {
    value: usize,
    shift: u32,
}

impl PartialVarint {
    /// Adds a byte, and returns the value so far. Malformed input can make it too large, but never too small.
    fn push(&mut self, byte: u8) -> usize {
        let digit = usize::from(byte & 0x7f).saturating_mul(1 << self.shift);
        let value = self.value.saturating_add(digit);
        let shift = (self.shift + 7).min(usize::BITS - 1);
        *self = if byte < 0x80 { Self::default() } else { Self { value, shift } };
        value
    }
}

macro_rules! forward {
    ($($method:ident -> $number:ty),+) => {
        $(fn $method(&mut self) -> Result<$number, TryGetError> {
            self.rest.$method()
        })+
    };
}

impl Buf for BoundedBuffer {
    /// Counts the items of the array whose length was just read, and returns the most that it may have.
    fn remaining(&self) -> usize {
        let length = self.last_length.take();
        let items_left = self.items_left.get();
        if length > self.rest.len() {
            self.rejection.set(Some(FatalRequestError::truncated()));
        } else if length > items_left {
            self.rejection.set(Some(FatalRequestError::too_many_items()));
        }
        self.items_left.set(items_left.saturating_sub(length));
        self.rest.len().min(items_left)
    }

    fn chunk(&self) -> &[u8] {
        &self.rest
    }

    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
    }

    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        let byte = self.rest.try_get_u8()?;
        // A compact length is stored plus one, because zero means null.
        self.last_length.set(self.varint.push(byte).saturating_sub(1));
        Ok(byte)
    }

    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        let number = self.rest.try_get_i32()?;
        self.last_length.set(usize::try_from(number).unwrap_or(0));
        Ok(number)
    }

    fn try_copy_to_slice(&mut self, target: &mut [u8]) -> Result<(), TryGetError> {
        self.rest.try_copy_to_slice(target)
    }

    forward!(try_get_i8 -> i8, try_get_i16 -> i16, try_get_u16 -> u16);
    forward!(try_get_i64 -> i64, try_get_f64 -> f64);
}

impl ByteBuf for BoundedBuffer {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.rest.peek_bytes(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.rest.get_bytes(size)
    }

    fn try_get_bytes(&mut self, size: usize) -> Result<Bytes, NotEnoughBytesError> {
        if self.slices_left == 0 {
            let reason = format!("a request has more than {SLICES_MAX} strings and tagged fields");
            self.rejection.set(Some(FatalRequestError::Invalid(reason)));
            return Err(NotEnoughBytesError);
        }
        self.slices_left -= 1;
        self.rest.try_get_bytes(size)
    }
}

#[cfg(test)]
mod tests;
