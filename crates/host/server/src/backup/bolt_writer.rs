//! Writer of bbolt databases, the file format of etcd's data. `bolt.rs` reads them.
//!
//! Pairs arrive in the order of their keys, so that each page is written once and memory holds only the
//! unfinished pages. The first pages refer to the others, and are written last.

use super::bolt::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, PAGE_BYTES_MAX, VERSION,
};
use bytes::BufMut;
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::mem;

/// Length of a page in bytes. etcd uses the page size of the system, and reads any other.
const PAGE_BYTES: usize = 4096;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;
/// Page with the list of free pages, which is empty.
const FREE_LIST_PAGE: u64 = 2;
/// First page of the content.
const CONTENT_PAGE: u64 = 3;
/// Minimum number of children of a branch. bbolt panics when it changes a branch with only one.
const CHILDREN_MIN: usize = 2;
/// Minimum ratio of a page to its unused end. A page grows by additional ones until it is used that well,
/// because values of 2 kB would otherwise take 4 kB each.
const UNUSED_DIVISOR: usize = 16;

/// A database in progress.
pub(super) struct Writer<F> {
    file: F,
    /// Number of the next page.
    next: u64,
    /// Finished buckets.
    buckets: Vec<Element>,
}

/// An element of a page.
struct Element {
    key: Vec<u8>,
    value: Vec<u8>,
    /// Flags in a leaf, and the number of the child in a branch.
    info: u64,
}

impl Element {
    fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.key.len() + self.value.len()
    }
}

/// Elements of a page that is not yet written.
#[derive(Default)]
struct Unfinished {
    elements: Vec<Element>,
    /// Length of the elements in bytes.
    bytes: usize,
}

impl Unfinished {
    fn push(&mut self, element: Element) {
        self.bytes += element.bytes();
        self.elements.push(element);
    }
}

impl<F: Write + Seek> Writer<F> {
    /// Begins a database in an empty file.
    pub(super) fn begin(mut file: F) -> io::Result<Writer<F>> {
        file.write_all(&[0; CONTENT_PAGE as usize * PAGE_BYTES])?;
        Ok(Writer { file, next: CONTENT_PAGE, buckets: Vec::new() })
    }

    /// Begins a bucket. The names of buckets must ascend.
    pub(super) fn bucket(&mut self, name: &str) -> Bucket<'_, F> {
        let name = name.as_bytes().to_vec();
        assert!(self.buckets.last().is_none_or(|last| last.key < name), "buckets are in order");
        Bucket { writer: self, name, levels: vec![Unfinished::default()] }
    }

    /// Completes the database. Returns the file and its length in bytes.
    pub(super) fn finish(mut self) -> io::Result<(F, u64)> {
        let buckets = mem::take(&mut self.buckets);
        let root = self.page(LEAF, &buckets)?;
        self.file.seek(SeekFrom::Start(0))?;
        // Of two equal meta pages, bbolt uses the one with the higher transaction.
        for transaction in 0..2 {
            let mut page = meta(transaction);
            // The root, the sequence number of its bucket, the free pages, the end, and the transaction.
            [root, 0, FREE_LIST_PAGE, self.next, transaction].iter().for_each(|n| page.put_u64_le(*n));
            let checksum = fnv1a(&page[HEADER_BYTES..]);
            page.put_u64_le(checksum);
            page.resize(PAGE_BYTES, 0);
            self.file.write_all(&page)?;
        }
        self.file.write_all(&header(FREE_LIST_PAGE, FREE_LIST, 0))?;
        self.file.flush()?;
        Ok((self.file, self.next * PAGE_BYTES as u64))
    }

    /// Writes a page, with additional ones if the elements are longer. Returns its number.
    fn page(&mut self, flags: u16, elements: &[Element]) -> io::Result<u64> {
        let number = self.next;
        let mut page = header(number, flags, elements.len());
        // Keys and values follow after all elements. Positions count from the beginning of the element.
        let mut data = HEADER_BYTES + elements.len() * ELEMENT_BYTES;
        let end = data + elements.iter().map(|element| element.bytes() - ELEMENT_BYTES).sum::<usize>();
        if end as u64 > PAGE_BYTES_MAX {
            return Err(io::Error::new(ErrorKind::InvalidData, "a value is too long for etcd"));
        }
        for element in elements {
            let position = (data - page.len()) as u32;
            let key = element.key.len() as u32;
            if flags == LEAF {
                [element.info as u32, position, key, element.value.len() as u32]
                    .iter()
                    .for_each(|n| page.put_u32_le(*n));
            } else {
                page.put_u32_le(position);
                page.put_u32_le(key);
                page.put_u64_le(element.info);
            }
            data += element.bytes() - ELEMENT_BYTES;
        }
        for element in elements {
            page.extend_from_slice(&element.key);
            page.extend_from_slice(&element.value);
        }
        let pages = page.len().div_ceil(PAGE_BYTES);
        page.resize(pages * PAGE_BYTES, 0);
        page[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&(pages as u32 - 1).to_le_bytes());
        self.file.write_all(&page)?;
        self.next += pages as u64;
        Ok(number)
    }
}

/// Returns the first bytes of a file. They do not depend on its content.
pub(crate) fn first_bytes() -> Vec<u8> {
    meta(0)
}

/// Returns the beginning of a meta page.
fn meta(transaction: u64) -> Vec<u8> {
    let mut page = header(transaction, META, 0);
    [MAGIC, VERSION, PAGE_BYTES as u32, 0].iter().for_each(|n| page.put_u32_le(*n));
    page
}

/// Returns the beginning of a page without additional ones.
fn header(number: u64, flags: u16, count: usize) -> Vec<u8> {
    let mut page = Vec::with_capacity(PAGE_BYTES);
    page.put_u64_le(number);
    page.put_u16_le(flags);
    page.put_u16_le(u16::try_from(count).expect("a page has few elements"));
    page.put_u32_le(0);
    page
}

/// Returns the checksum of a meta page.
fn fnv1a(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}

/// A bucket in progress.
pub(super) struct Bucket<'a, F> {
    writer: &'a mut Writer<F>,
    name: Vec<u8>,
    /// The unfinished page of each level of the tree. The first is a leaf, the others are branches.
    levels: Vec<Unfinished>,
}

impl<F: Write + Seek> Bucket<'_, F> {
    /// Adds a pair. Keys must ascend.
    pub(super) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.add(0, Element { key, value, info: 0 })
    }

    /// Completes the bucket.
    pub(super) fn end(mut self) -> io::Result<()> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            let page = mem::take(&mut self.levels[level]);
            self.finish_page(level, page)?;
            level += 1;
        }
        let root = mem::take(&mut self.levels[level]).elements;
        let mut value = Vec::with_capacity(BUCKET_BYTES + HEADER_BYTES);
        if root.is_empty() {
            // An empty bucket has its only page in its value.
            value.put_u64_le(0);
            value.put_u64_le(0);
            value.extend_from_slice(&header(0, LEAF, 0));
        } else {
            value.put_u64_le(self.writer.page(flags(level), &root)?);
            value.put_u64_le(0);
        }
        self.writer.buckets.push(Element { key: self.name, value, info: u64::from(IS_BUCKET) });
        Ok(())
    }

    /// Adds an element to a level. Writes the page before, if it is full.
    fn add(&mut self, level: usize, element: Element) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Unfinished::default());
        }
        let page = &mut self.levels[level];
        // The last child of a full branch moves to the next one, so that none has only one child.
        let (elements_min, moved) = if level == 0 { (1, 0) } else { (CHILDREN_MIN + 1, 1) };
        let used = HEADER_BYTES + page.bytes;
        let size = used.next_multiple_of(PAGE_BYTES);
        let is_full = used + element.bytes() > size && (size - used) * UNUSED_DIVISOR <= size;
        if is_full && page.elements.len() >= elements_min {
            let rest = page.elements.split_off(page.elements.len() - moved);
            let full = mem::take(page);
            rest.into_iter().for_each(|element| page.push(element));
            self.finish_page(level, full)?;
        }
        self.levels[level].push(element);
        Ok(())
    }

    /// Writes a page that is not the root, and adds it to the level above.
    fn finish_page(&mut self, level: usize, page: Unfinished) -> io::Result<()> {
        let key = page.elements[0].key.clone();
        let info = self.writer.page(flags(level), &page.elements)?;
        self.add(level + 1, Element { key, value: Vec::new(), info })
    }
}

/// Returns the flags of the pages of a level.
fn flags(level: usize) -> u16 {
    if level == 0 { LEAF } else { BRANCH }
}

#[cfg(test)]
mod tests {
    use super::super::bolt::Database;
    use super::*;
    use std::io::Cursor;

    #[test]
    fn a_database_is_hardly_larger_than_its_pairs() {
        for value_bytes in [100, 1_400, 2_100, 4_100, 9_000] {
            let mut writer = Writer::begin(Cursor::new(Vec::new())).expect("begun");
            let mut bucket = writer.bucket("key");
            (0..2_000_u32)
                .for_each(|i| bucket.put(i.to_be_bytes().into(), vec![7; value_bytes]).expect("written"));
            bucket.end().expect("written");
            let (_, bytes) = writer.finish().expect("written");
            let pairs = 2_000 * (ELEMENT_BYTES + 4 + value_bytes) as u64;
            assert!(bytes < pairs / 100 * 108 + 5 * PAGE_BYTES as u64, "{bytes} for values of {value_bytes}");
        }
    }

    #[test]
    fn a_written_database_has_all_pairs_in_order() {
        for count in [0, 1, 2, 100, 3_000, 40_000_u32] {
            // Some values need several pages.
            let value = |i: u32| vec![i as u8; if i % 500 == 7 { 10_000 } else { i as usize % 90 }];
            let mut writer = Writer::begin(Cursor::new(Vec::new())).expect("begun");
            writer.bucket("empty").end().expect("written");
            let mut bucket = writer.bucket("key");
            (0..count).for_each(|i| bucket.put(i.to_be_bytes().to_vec(), value(i)).expect("written"));
            bucket.end().expect("written");
            let (file, bytes) = writer.finish().expect("written");
            assert_eq!(file.get_ref().len() as u64, bytes);
            let mut database = Database::open(file, bytes).expect("a database");
            assert!(database.bucket(b"empty").expect("found").next_pair().expect("readable").is_none());
            let mut pairs = database.bucket(b"key").expect("found");
            for i in 0..count {
                let pair = pairs.next_pair().expect("readable").expect("a pair");
                assert!(pair.key == i.to_be_bytes()[..] && pair.value == value(i), "pair {i} of {count}");
            }
            assert!(pairs.next_pair().expect("readable").is_none());
        }
    }
}
