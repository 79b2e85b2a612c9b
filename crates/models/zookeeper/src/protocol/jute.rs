//! Jute, ZooKeeper's encoding. Numbers are big-endian. Strings, buffers and vectors have a count; -1 is null.

use bytes::{Buf, Bytes, BytesMut};

/// Input that is not a frame of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame of ZooKeeper's protocol: {0}")]
pub struct Malformed(pub &'static str);

const SHORT: Malformed = Malformed("it ends inside a field");

/// Removes the first frame from `buffer`, and returns it without its length. `None` if it is incomplete.
///
/// # Errors
/// The frame is longer than `bytes_max`.
pub fn split_frame(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Malformed> {
    let Some((length, rest)) = buffer.split_first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if length > bytes_max {
        return Err(Malformed("it is too long"));
    }
    if rest.len() < length {
        return Ok(None);
    }
    buffer.advance(size_of::<u32>());
    Ok(Some(buffer.split_to(length).freeze()))
}

/// Appends a frame whose contents `fill` writes.
pub(super) fn put_frame(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    0_i32.put(out);
    let start = out.len();
    fill(out);
    let length = ((out.len() - start) as u32).to_be_bytes();
    out[start - length.len()..start].copy_from_slice(&length);
}

pub(super) trait Jute: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(input: &mut Bytes) -> Result<Self, Malformed>;
}

pub(super) fn take<T: Jute>(input: &mut Bytes) -> Result<T, Malformed> {
    T::take(input)
}

/// Appends several values.
macro_rules! put {
    ($out:expr, $($value:expr),*) => {{ $($value.put($out);)* }};
}

/// Implements [`Jute`] for a struct with these fields.
macro_rules! record {
    ($name:ident { $($field:tt),* }) => {
        #[allow(clippy::init_numbered_fields, reason = "one rule serves both kinds of structs")]
        impl Jute for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut Bytes) -> Result<Self, Malformed> {
                Ok($name { $($field: take(input)?),* })
            }
        }
    };
}

pub(super) use {put, record};

impl Jute for i32 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }

    fn take(input: &mut Bytes) -> Result<i32, Malformed> {
        input.try_get_i32().map_err(|_| SHORT)
    }
}

impl Jute for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }

    fn take(input: &mut Bytes) -> Result<i64, Malformed> {
        input.try_get_i64().map_err(|_| SHORT)
    }
}

impl Jute for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut Bytes) -> Result<bool, Malformed> {
        input.try_get_u8().map(|byte| byte != 0).map_err(|_| SHORT)
    }
}

/// A flag at the end of a frame, which old versions omit.
impl Jute for Option<bool> {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.map(u8::from));
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(take(input).ok())
    }
}

impl Jute for Option<Bytes> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Some(bytes) => bytes.put(out),
            None => (-1_i32).put(out),
        }
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(take_count(input)?.map(|length| input.split_to(length)))
    }
}

/// Null is read as empty.
impl Jute for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as i32).put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut Bytes) -> Result<Bytes, Malformed> {
        take::<Option<Bytes>>(input).map(Option::unwrap_or_default)
    }
}

/// As in Java, invalid UTF-8 becomes U+FFFD, which no path may contain.
impl Jute for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as i32).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut Bytes) -> Result<String, Malformed> {
        Ok(String::from_utf8_lossy(&take::<Bytes>(input)?).into_owned())
    }
}

impl<T: Jute> Jute for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as i32).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..take_count(input)?.unwrap_or(0)).map(|_| take(input)).collect()
    }
}

fn take_count(input: &mut Bytes) -> Result<Option<usize>, Malformed> {
    match take::<i32>(input)? {
        -1 => Ok(None),
        count => usize::try_from(count).ok().filter(|count| *count <= input.len()).map(Some).ok_or(SHORT),
    }
}
