//! Bounded binary encoding of messages and records.
//!
//! Integers are LEB128 varints. Byte strings and lists begin with their length. A decoder never allocates
//! more than the input could hold. Decoding does not copy byte strings: they share the memory of the input.
//! A type's `wire_format!` or `encode` defines its layout, and golden bytes in the tests pin it.

use crate::types::{Incarnation, NodeId};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};
use core::fmt;
use core::time::Duration;

/// Reason why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ended inside `what`.
    Short {
        /// Value that was being read.
        what: &'static str,
    },
    /// `what` has a value that no encoder writes.
    Invalid {
        /// Value that was being read.
        what: &'static str,
        /// The value found.
        value: u64,
    },
    /// Bytes remain after a complete value.
    Trailing {
        /// Number of remaining bytes.
        bytes: usize,
    },
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DecodeError::Short { what } => write!(f, "the input ends inside {what}"),
            DecodeError::Invalid { what, value } => write!(f, "{what} cannot be {value}"),
            DecodeError::Trailing { bytes } => {
                write!(f, "{bytes} bytes are left over after a complete value")
            }
        }
    }
}

impl core::error::Error for DecodeError {}

/// Buffer to which encodings are appended.
pub type Output = Vec<u8>;

/// A value with one binary encoding.
pub trait Wire: Sized {
    /// Appends the encoding to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads one value. Never panics, whatever the input.
    ///
    /// # Errors
    /// Fails if the input is truncated or malformed.
    fn decode(input: &mut Reader) -> Result<Self, DecodeError>;

    /// Returns the encoding of this value alone.
    fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode(&mut out);
        Bytes::from(out)
    }

    /// Decodes exactly one value from the whole of `input`.
    ///
    /// # Errors
    /// Fails if the input is truncated or malformed, or has bytes after the value.
    fn from_bytes(input: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(input);
        let value = Self::decode(&mut reader)?;
        match reader.remaining() {
            0 => Ok(value),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }
}

/// Reads values from shared bytes.
#[derive(Clone, Debug)]
pub struct Reader {
    input: Bytes,
}

impl Reader {
    /// Creates a reader at the start of `input`.
    pub fn new(input: Bytes) -> Reader {
        Reader { input }
    }

    /// Number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.input.len()
    }

    /// Returns the unread bytes.
    pub fn into_rest(self) -> Bytes {
        self.input
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if the input ends too early.
    #[inline]
    pub fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.input.first().ok_or(DecodeError::Short { what })?;
        self.input.advance(1);
        Ok(byte)
    }

    /// Reads an array of bytes, which has no length before it.
    ///
    /// # Errors
    /// [`DecodeError::Short`] if the input ends too early.
    pub fn array<const LEN: usize>(&mut self, what: &'static str) -> Result<[u8; LEN], DecodeError> {
        let array = *self.input.first_chunk::<LEN>().ok_or(DecodeError::Short { what })?;
        self.input.advance(LEN);
        Ok(array)
    }

    /// Reads a varint. Encodings longer than ten bytes or beyond 64 bits are refused.
    ///
    /// # Errors
    /// Fails if the varint is truncated or too long.
    #[inline]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        match self.input.first() {
            Some(&byte) if byte < 0x80 => {
                self.input.advance(1);
                Ok(u64::from(byte))
            }
            _ => self.long_varint(what),
        }
    }

    fn long_varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for (i, &byte) in self.input.iter().enumerate().take(10) {
            let bits = u64::from(byte & 0x7F);
            if i == 9 && bits > 1 {
                return Err(DecodeError::Invalid { what, value: bits });
            }
            value |= bits << (7 * i);
            if byte & 0x80 == 0 {
                // Advances in place: a slice would change the reference count of the memory.
                self.input.advance(i + 1);
                return Ok(value);
            }
        }
        Err(DecodeError::Short { what })
    }

    /// Reads a flag: 0 or 1.
    ///
    /// # Errors
    /// Fails at the end of the input, and for any other value.
    pub fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.byte(what)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Invalid { what, value: u64::from(other) }),
        }
    }

    /// Reads a byte string with its length before it. It shares the input's memory.
    ///
    /// # Errors
    /// Fails if the length is malformed, or exceeds the rest of the input.
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let len = self.count(what)?;
        Ok(self.input.split_to(len))
    }

    /// Reads the count of a list. It is checked against the remaining bytes, so that a hostile count
    /// allocates nothing.
    ///
    /// # Errors
    /// Fails if the length is malformed, or exceeds the rest of the input.
    #[inline]
    pub fn count(&mut self, what: &'static str) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.varint(what)?).ok();
        count.filter(|count| *count <= self.input.len()).ok_or(DecodeError::Short { what })
    }

    /// Reads a list: its [count](Reader::count), then its items.
    ///
    /// # Errors
    /// Fails if the count is invalid, or with the first error of `item`.
    pub fn list<T>(
        &mut self,
        what: &'static str,
        mut item: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(what)?;
        // The count is not trusted. But a vector that grows has room for four items, and most lists have one.
        let mut items = Vec::with_capacity(count.min(4));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }
}

/// Appends a varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 { out.push(value as u8) } else { put_long_varint(out, value) }
}

fn put_long_varint(out: &mut Vec<u8>, mut value: u64) {
    if value < 1 << 14 {
        return out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8]);
    }
    // Appending the maximum length at once is faster than appending single bytes.
    let start = out.len();
    out.extend_from_slice(&[0; 10]);
    for (at, byte) in out[start..start + 10].iter_mut().enumerate() {
        if value < 0x80 {
            *byte = value as u8;
            return out.truncate(start + at + 1);
        }
        *byte = value as u8 | 0x80;
        value >>= 7;
    }
}

/// Appends a byte string with its length before it.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a list: its count, then its items.
pub fn put_list<T>(out: &mut Vec<u8>, items: &[T], mut item: impl FnMut(&T, &mut Vec<u8>)) {
    put_varint(out, items.len() as u64);
    for value in items {
        item(value, out);
    }
}

impl Wire for u8 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn decode(input: &mut Reader) -> Result<u8, DecodeError> {
        input.byte("byte")
    }
}

impl Wire for u32 {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(*self));
    }

    fn decode(input: &mut Reader) -> Result<u32, DecodeError> {
        let what = "32-bit number";
        let value = input.varint(what)?;
        u32::try_from(value).map_err(|_| DecodeError::Invalid { what, value })
    }
}

impl Wire for u64 {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    #[inline]
    fn decode(input: &mut Reader) -> Result<u64, DecodeError> {
        input.varint("number")
    }
}

/// Zigzag encoding, so that small numbers of either sign are short.
impl Wire for i64 {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, ((self << 1) ^ (self >> 63)) as u64);
    }

    fn decode(input: &mut Reader) -> Result<i64, DecodeError> {
        let zigzag = input.varint("number")?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }
}

impl Wire for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn decode(input: &mut Reader) -> Result<bool, DecodeError> {
        input.flag("flag")
    }
}

crate::wire_format!(struct NodeId(_));
crate::wire_format!(struct Incarnation(_));

/// Whole milliseconds, rounded down.
impl Wire for Duration {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, u64::try_from(self.as_millis()).unwrap_or(u64::MAX));
    }

    fn decode(input: &mut Reader) -> Result<Duration, DecodeError> {
        input.varint("milliseconds").map(Duration::from_millis)
    }
}

/// The bytes alone, without their length.
impl<const LEN: usize> Wire for [u8; LEN] {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(input: &mut Reader) -> Result<[u8; LEN], DecodeError> {
        input.array("array")
    }
}

impl Wire for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self);
    }

    fn decode(input: &mut Reader) -> Result<Bytes, DecodeError> {
        input.bytes("bytes")
    }
}

impl Wire for String {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn decode(input: &mut Reader) -> Result<String, DecodeError> {
        let bytes = input.bytes("text")?;
        let invalid = |e: core::str::Utf8Error| DecodeError::Invalid {
            what: "text",
            value: u64::from(bytes.get(e.valid_up_to()).copied().unwrap_or_default()),
        };
        core::str::from_utf8(&bytes).map(String::from).map_err(invalid)
    }
}

impl<T: Wire> Wire for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn decode(input: &mut Reader) -> Result<Box<T>, DecodeError> {
        T::decode(input).map(Box::new)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_some().encode(out);
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(input: &mut Reader) -> Result<Option<T>, DecodeError> {
        Ok(if input.flag("presence")? { Some(T::decode(input)?) } else { None })
    }
}

impl<T: Wire, E: Wire> Wire for Result<T, E> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.is_ok().encode(out);
        match self {
            Ok(value) => value.encode(out),
            Err(error) => error.encode(out),
        }
    }

    fn decode(input: &mut Reader) -> Result<Result<T, E>, DecodeError> {
        Ok(if input.flag("success")? { Ok(T::decode(input)?) } else { Err(E::decode(input)?) })
    }
}

/// One byte, like every other value at least: [`Reader::count`] relies on that.
impl Wire for () {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(0);
    }

    fn decode(input: &mut Reader) -> Result<(), DecodeError> {
        match input.byte("unit")? {
            0 => Ok(()),
            other => Err(DecodeError::Invalid { what: "unit", value: u64::from(other) }),
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        put_list(out, self, |item, out| item.encode(out));
    }

    fn decode(input: &mut Reader) -> Result<Vec<T>, DecodeError> {
        input.list("list", T::decode)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn encode(&self, out: &mut Output) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<(A, B), DecodeError> {
        Ok((A::decode(input)?, B::decode(input)?))
    }
}

impl<A: Wire, B: Wire, C: Wire> Wire for (A, B, C) {
    fn encode(&self, out: &mut Output) {
        self.0.encode(out);
        self.1.encode(out);
        self.2.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<(A, B, C), DecodeError> {
        Ok((A::decode(input)?, B::decode(input)?, C::decode(input)?))
    }
}

/// Implements [`Wire`] for a struct or an enum whose fields all implement it.
///
/// Fields are encoded in the given order. An enum begins with one byte for the variant. A newtype, declared
/// as `struct Name(_)`, is encoded as its field.
///
/// ```
/// use synod_protocols::Wire;
/// #[derive(Debug, PartialEq)]
/// enum Shape { Point, Box { width: u64, height: u64 }, Circle(u64) }
/// synod_protocols::wire_format!(enum Shape { 1 => Point, 2 => Box { width, height }, 3 => Circle(radius) });
/// assert_eq!(&Shape::Box { width: 3, height: 4 }.to_bytes()[..], [2, 3, 4]);
/// assert_eq!(Shape::from_bytes(Shape::Circle(5).to_bytes()), Ok(Shape::Circle(5)));
/// ```
///
/// If not all values of the fields are valid, name a function with `check`. The decoder calls it with each
/// value, and returns its error.
///
/// ```
/// use synod_protocols::{DecodeError, Wire};
/// struct Span { from: u64, to: u64 }
/// synod_protocols::wire_format!(struct Span { from, to }, check = Span::validate);
/// impl Span {
///     fn validate(&self) -> Result<(), DecodeError> {
///         if self.to < self.from {
///             return Err(DecodeError::Invalid { what: "end of a span", value: self.to });
///         }
///         Ok(())
///     }
/// }
/// assert!(Span::from_bytes(vec![4, 3].into()).is_err());
/// ```
#[macro_export]
macro_rules! wire_format {
    (struct $name:ident(_)) => {
        impl $crate::wire::Wire for $name {
            #[inline]
            fn encode(&self, out: &mut $crate::wire::Output) {
                $crate::wire::Wire::encode(&self.0, out);
            }

            #[inline]
            fn decode(
                input: &mut $crate::wire::Reader,
            ) -> ::core::result::Result<Self, $crate::wire::DecodeError> {
                $crate::wire::Wire::decode(input).map($name)
            }
        }
    };
    (struct $name:ident { $($field:ident),* $(,)? } $(, check = $check:path)?) => {
        impl $crate::wire::Wire for $name {
            fn encode(&self, out: &mut $crate::wire::Output) {
                $($crate::wire::Wire::encode(&self.$field, out);)*
            }

            fn decode(
                input: &mut $crate::wire::Reader,
            ) -> ::core::result::Result<Self, $crate::wire::DecodeError> {
                let value = $name { $($field: $crate::wire::Wire::decode(input)?),* };
                $($check(&value)?;)?
                Ok(value)
            }
        }
    };
    (
        enum $name:ident {
            $($tag:literal => $variant:ident $({ $($field:ident),* $(,)? })? $(($($item:ident),*))?),* $(,)?
        }
        $(, check = $check:path)?
    ) => {
        impl $crate::wire::Wire for $name {
            fn encode(&self, out: &mut $crate::wire::Output) {
                match self {
                    $($name::$variant $({ $($field),* })? $(($($item),*))? => {
                        out.push($tag);
                        $($($crate::wire::Wire::encode($field, out);)*)?
                        $($($crate::wire::Wire::encode($item, out);)*)?
                    })*
                }
            }

            fn decode(
                input: &mut $crate::wire::Reader,
            ) -> ::core::result::Result<Self, $crate::wire::DecodeError> {
                let value = match input.byte(stringify!($name))? {
                    $($tag => {
                        $($(let $field = $crate::wire::Wire::decode(input)?;)*)?
                        $($(let $item = $crate::wire::Wire::decode(input)?;)*)?
                        $name::$variant $({ $($field),* })? $(($($item),*))?
                    })*
                    kind => {
                        let value = u64::from(kind);
                        return Err($crate::wire::DecodeError::Invalid { what: stringify!($name), value });
                    }
                };
                $($check(&value)?;)?
                Ok(value)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_at_every_width() {
        for shift in 0..64 {
            for value in [1u64 << shift, (1u64 << shift) - 1, u64::MAX >> shift] {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                assert_eq!(Reader::new(out.into()).varint("v"), Ok(value));
            }
        }
    }

    #[test]
    fn a_varint_beyond_64_bits_is_refused() {
        let mut reader = Reader::new(Bytes::from_static(&[0xFF; 11]));
        assert!(reader.varint("v").is_err());
    }

    #[test]
    fn a_number_beyond_its_type_is_refused() {
        assert_eq!(u32::from_bytes(u32::MAX.to_bytes()), Ok(u32::MAX));
        assert!(u32::from_bytes((1u64 << 32).to_bytes()).is_err());
    }

    #[test]
    fn a_hostile_count_allocates_nothing() {
        let mut out = Vec::new();
        put_varint(&mut out, u64::MAX);
        let result = Reader::new(out.into()).list("entries", |r| r.byte("entry"));
        assert_eq!(result, Err(DecodeError::Short { what: "entries" }));
    }
}
