//! The index of a value file: its descriptor and its pages, which are pairs of the tree.
//!
//! A page lists the keys, lengths and checksums of consecutive values, and never changes. Removing a value
//! only sets its bit in the descriptor.

use super::super::StateError;
use super::super::tables::Runs;
use super::file::{Pointer, damaged};
use super::{Indexed, RESERVED};
use bytes::Bytes;
use std::sync::Arc;
use synod_protocols::wire::{put_bytes, put_list, put_varint};
use synod_protocols::{DecodeError, Reader};

/// Number of values in each page but the last.
const PAGE_VALUES: usize = 256;
/// Prefix of the keys of descriptors. The file's number follows.
pub(super) const DESCRIPTORS: [u8; 2] = [RESERVED, 1];
/// Prefix of the keys of pages. The numbers of the file and of the page follow.
const PAGES: [u8; 2] = [RESERVED, 2];

pub(super) fn descriptor_key(file: u64) -> Vec<u8> {
    [&DESCRIPTORS[..], &file.to_be_bytes()].concat()
}

pub(super) fn page_key(file: u64, page: usize) -> Vec<u8> {
    [&PAGES[..], &file.to_be_bytes(), &(page as u32).to_be_bytes()].concat()
}

/// The part of an index that stays in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Descriptor {
    /// Size of the file.
    pub(super) bytes: u64,
    /// Number and total size of the values that are not removed.
    pub(super) live: u64,
    pub(super) live_bytes: u64,
    /// First key of each page. There is at least one.
    pub(super) pages: Arc<[Bytes]>,
    /// Key of the last value.
    pub(super) last: Bytes,
    /// A bit for each value, which is set if it is removed. Zeros at the end are left out.
    pub(super) removed: Arc<Vec<u8>>,
    /// `live_bytes` before the latest memtable. It is not stored.
    pub(super) earlier_bytes: u64,
}

impl Descriptor {
    /// Key of the first value.
    pub(super) fn first(&self) -> &Bytes {
        &self.pages[0]
    }

    /// Estimated memory in bytes. All keys of large values have about the same length.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Indexed>() + self.pages.len() * (size_of::<Bytes>() + self.last.len()) + self.removed.len()
    }

    fn is_removed(&self, number: usize) -> bool {
        self.removed.get(number / 8).is_some_and(|byte| byte >> (number % 8) & 1 == 1)
    }

    /// Removes the value with this number and length. Returns `None` if the totals do not contain it.
    pub(super) fn remove(&mut self, number: usize, len: u64) -> Option<()> {
        (self.live, self.live_bytes) = (self.live.checked_sub(1)?, self.live_bytes.checked_sub(len)?);
        let removed = Arc::make_mut(&mut self.removed);
        removed.resize(removed.len().max(number / 8 + 1), 0);
        removed[number / 8] |= 1 << (number % 8);
        Some(())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.bytes, self.live, self.live_bytes].into_iter().for_each(|number| put_varint(&mut out, number));
        put_list(&mut out, &self.pages, |key, out| put_bytes(out, key));
        put_bytes(&mut out, &self.last);
        put_bytes(&mut out, &self.removed);
        out
    }

    /// Returns `None` if the bytes are no descriptor.
    pub(super) fn decode(bytes: &[u8]) -> Option<Descriptor> {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let (bytes, live) = (reader.varint("a length").ok()?, reader.varint("a count").ok()?);
        let live_bytes = reader.varint("a size").ok()?.min(bytes);
        let pages: Arc<[Bytes]> = reader.list("pages", |reader| reader.bytes("a key")).ok()?.into();
        let (last, removed) = (reader.bytes("a key").ok()?, Arc::new(reader.bytes("bits").ok()?.to_vec()));
        let is_valid = pages.first().is_some_and(|first| *first <= last) && reader.remaining() == 0;
        is_valid.then_some(Descriptor {
            bytes,
            live,
            live_bytes,
            pages,
            last,
            removed,
            earlier_bytes: live_bytes,
        })
    }
}

/// The index of a file that is being written.
#[derive(Default)]
pub(super) struct Builder {
    pages: Vec<Vec<u8>>,
    first_keys: Vec<Bytes>,
    last: Vec<u8>,
    count: usize,
    bytes: u64,
}

impl Builder {
    /// Total size of the values so far, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the next value of the file. Keys must ascend.
    pub(super) fn add(&mut self, key: &[u8], len: u64, checksum: u32) {
        if self.count.is_multiple_of(PAGE_VALUES) {
            let mut page = Vec::new();
            put_varint(&mut page, self.bytes);
            self.pages.push(page);
            self.first_keys.push(Bytes::copy_from_slice(key));
            self.last.clear();
        }
        let page = self.pages.last_mut().expect("the first value begins a page");
        let shared = self.last.iter().zip(key).take_while(|(last, next)| last == next).count();
        put_varint(page, shared as u64);
        put_bytes(page, &key[shared..]);
        put_varint(page, len);
        page.extend_from_slice(&checksum.to_le_bytes());
        self.last.truncate(shared);
        self.last.extend_from_slice(&key[shared..]);
        self.count += 1;
        self.bytes += len;
    }

    /// Returns the descriptor and the pages.
    pub(super) fn finish(self) -> (Descriptor, Vec<Vec<u8>>) {
        let Builder { pages, first_keys, last, count, bytes } = self;
        let descriptor = Descriptor {
            bytes,
            live: count as u64,
            live_bytes: bytes,
            pages: first_keys.into(),
            last: last.into(),
            removed: Arc::default(),
            earlier_bytes: bytes,
        };
        (descriptor, pages)
    }
}

/// A position in the index of a file. It only moves forwards.
pub(super) struct Cursor<'a> {
    runs: &'a Runs,
    pub(super) file: &'a Indexed,
    /// Rest of the current page.
    page: Reader,
    /// Number of values up to the current one. It is 0 before the first move.
    passed: usize,
    /// Key and position of the current value.
    pub(super) key: Vec<u8>,
    pub(super) pointer: Pointer,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(runs: &'a Runs, file: &'a Indexed) -> Cursor<'a> {
        let page = Reader::new(Bytes::new());
        Cursor { runs, file, page, passed: 0, key: Vec::new(), pointer: Pointer::default() }
    }

    /// Number of the current value in its file, from 0.
    pub(super) fn number(&self) -> usize {
        self.passed - 1
    }

    /// Moves to the value of `key`, or to the one after it. Returns true if the file has the key, and its
    /// value is not removed.
    pub(super) fn find(&mut self, key: &[u8]) -> Result<bool, StateError> {
        Ok(self.seek(key)? && self.key == key && !self.file.descriptor.is_removed(self.number()))
    }

    /// Moves to the first value from `key` on that is not removed. Returns false if there is none.
    pub(super) fn first_from(&mut self, key: &[u8]) -> Result<bool, StateError> {
        Ok(self.seek(key)? && (!self.file.descriptor.is_removed(self.number()) || self.next()?))
    }

    /// Moves to the next value that is not removed. Returns false if there is none.
    pub(super) fn next(&mut self) -> Result<bool, StateError> {
        while self.step()? {
            if !self.file.descriptor.is_removed(self.number()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads and verifies the current value.
    pub(super) fn value(&self) -> Result<Bytes, StateError> {
        Ok(self.file.file.read(&self.key, self.pointer)?)
    }

    /// Moves to the first value from `key` on, even if it is removed. Returns false if there is none.
    fn seek(&mut self, key: &[u8]) -> Result<bool, StateError> {
        let pages = &self.file.descriptor.pages;
        let begun = self.passed.div_ceil(PAGE_VALUES);
        if pages.get(begun).is_some_and(|first| begun == 0 || **first <= *key) {
            let page = begun + pages[begun + 1..].partition_point(|first| **first <= *key);
            self.passed = page * PAGE_VALUES;
            self.step()?;
        }
        while *self.key < *key {
            if !self.step()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves to the next value, even if it is removed. Returns false if there is none.
    fn step(&mut self) -> Result<bool, StateError> {
        let Indexed { number, descriptor, file, .. } = self.file;
        let is_first = self.passed.is_multiple_of(PAGE_VALUES);
        if (is_first || self.page.remaining() == 0) && descriptor.last == self.key {
            return Ok(false);
        }
        if is_first {
            let page = self.runs.get(&page_key(*number, self.passed / PAGE_VALUES))?;
            self.page =
                Reader::new(page.ok_or_else(|| damaged(&file.path, "a page of its index is missing"))?);
        }
        self.passed += 1;
        let is_within = |pointer: Pointer| pointer.offset.saturating_add(pointer.len) <= descriptor.bytes;
        match self.decode(is_first) {
            Ok(()) if is_within(self.pointer) => Ok(true),
            _ => Err(damaged(&file.path, "a page of its index is invalid").into()),
        }
    }

    fn decode(&mut self, is_first: bool) -> Result<(), DecodeError> {
        let page = &mut self.page;
        let offset =
            if is_first { page.varint("an offset")? } else { self.pointer.offset + self.pointer.len };
        self.key.truncate(page.varint("a prefix")? as usize);
        for _ in 0..page.varint("a length")? {
            self.key.push(page.byte("a key")?);
        }
        let (len, checksum) = (page.varint("a length")?, u32::from_le_bytes(page.array("a checksum")?));
        self.pointer = Pointer { offset, len, checksum };
        Ok(())
    }
}
