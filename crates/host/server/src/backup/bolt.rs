//! Reader of bbolt databases, the file format of etcd's data. `bolt_writer.rs` writes them.
//!
//! A database is a tree of pages. A *bucket* is a tree of its own with sorted pairs; the root of the whole
//! tree contains the buckets. [`Database`] reads one page at a time, so that large files need little memory.
//! It checks every position and length before it uses them, so a damaged file causes an error.
//!
//! Integers have the byte order of the machine that wrote the file. Files of big-endian machines, such as
//! `s390x`, are refused. Checksums of pages are ignored, because the hash of a snapshot covers everything.

use bytes::{Buf, Bytes};
use std::io::{Read, Seek, SeekFrom};

/// First number of the meta page, in little-endian byte order.
pub(super) const MAGIC: u32 = 0xED0C_DAED;
pub(super) const VERSION: u32 = 2;
/// Length of the beginning of each page: number, flags, number of elements, number of additional pages.
pub(super) const HEADER_BYTES: usize = 16;
/// Length of an element at the beginning of a page. It refers to its key and value further back.
pub(super) const ELEMENT_BYTES: usize = 16;
/// Length of a bucket's value before its inline page: root page and sequence number.
pub(super) const BUCKET_BYTES: usize = 16;
pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
/// Flag of a pair whose value is a bucket.
pub(super) const IS_BUCKET: u32 = 0x01;
/// Maximum length of a page with its additional pages, in bytes. Longer ones are refused. A page with a few
/// values of etcd's maximum size is far smaller.
pub(super) const PAGE_BYTES_MAX: u64 = 256 << 20;

/// A database that is read page by page.
pub(super) struct Database<F> {
    file: F,
    /// Length of the database in bytes.
    bytes: u64,
    page_bytes: u64,
    root: u64,
    /// Number of the last transaction. It is 1 in a file that Synod has written.
    pub(super) transaction: u64,
}

/// A page, with its additional pages.
struct Page {
    bytes: Bytes,
    is_leaf: bool,
    /// Number of elements.
    count: usize,
}

/// An element of a page.
enum Element {
    /// Number of the page with the elements from here on.
    Child(u64),
    Pair(Pair),
}

/// A key and its value.
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    is_bucket: bool,
}

impl<F: Read + Seek> Database<F> {
    /// Opens a database of this length, in bytes. Error messages describe the damage.
    ///
    /// Uses the newer of the two meta pages.
    pub(super) fn open(file: F, bytes: u64) -> Result<Database<F>, String> {
        let mut database = Database { file, bytes, page_bytes: 0, root: 0, transaction: 0 };
        database.read_meta(0)?;
        database.read_meta(database.page_bytes)?;
        Ok(database)
    }

    fn read_meta(&mut self, offset: u64) -> Result<(), String> {
        let mut meta = self.read(offset, 72)?;
        meta.advance(HEADER_BYTES);
        let magic = meta.get_u32_le();
        let version = meta.get_u32_le();
        if magic != MAGIC || version != VERSION {
            return Err("it does not begin as a bbolt database".to_owned());
        }
        self.page_bytes = u64::from(meta.get_u32_le());
        if !(512..=1 << 20).contains(&self.page_bytes) {
            return Err(format!("its pages cannot have {} bytes", self.page_bytes));
        }

        meta.advance(4);
        let root = meta.get_u64_le();
        // The sequence number of the root's bucket, the free pages, and the end.
        meta.advance(24);
        let transaction = meta.get_u64_le();
        if transaction >= self.transaction {
            self.root = root;
            self.transaction = transaction;
        }
        Ok(())
    }

    /// Returns the pairs of a bucket. A missing bucket has none.
    pub(super) fn bucket(&mut self, name: &[u8]) -> Result<Pairs<'_, F>, String> {
        let Some(bucket) = self.find(name)? else { return Ok(self.pairs(None)) };
        if bucket.len() < BUCKET_BYTES {
            return Err("a bucket has no root".to_owned());
        }
        // The pairs of a small bucket are in its value.
        let page = match (&bucket[..]).get_u64_le() {
            0 => Page::new(bucket.slice(BUCKET_BYTES..))?,
            root => self.page(root)?,
        };
        Ok(self.pairs(Some(page)))
    }

    /// Returns the value that describes a bucket.
    fn find(&mut self, name: &[u8]) -> Result<Option<Bytes>, String> {
        let root = self.page(self.root)?;
        let mut buckets = self.pairs(Some(root));
        while let Some(pair) = buckets.next_pair()? {
            if pair.is_bucket && pair.key == name {
                return Ok(Some(pair.value));
            }
        }
        Ok(None)
    }

    fn pairs(&mut self, root: Option<Page>) -> Pairs<'_, F> {
        let pages_left = self.bytes / self.page_bytes;
        Pairs { pages_left, path: root.into_iter().map(|page| (page, 0)).collect(), database: self }
    }

    fn page(&mut self, number: u64) -> Result<Page, String> {
        let at = number.checked_mul(self.page_bytes).ok_or_else(|| format!("it has no page {number}"))?;
        let mut header = self.read(at, HEADER_BYTES as u64)?;
        let own_number = header.get_u64_le();
        header.advance(4);
        let additional = u64::from(header.get_u32_le());
        let bytes = (additional + 1) * self.page_bytes;
        if own_number != number || bytes > PAGE_BYTES_MAX {
            return Err(format!("page {number} is not where it should be"));
        }
        Page::new(self.read(at, bytes)?)
    }

    /// Reads exactly this part of the file.
    fn read(&mut self, at: u64, len: u64) -> Result<Bytes, String> {
        if at.checked_add(len).is_none_or(|end| end > self.bytes) {
            return Err("it refers to data after its end".to_owned());
        }
        let mut bytes = vec![0; usize::try_from(len).map_err(|error| error.to_string())?];
        let read = self.file.seek(SeekFrom::Start(at)).and_then(|_| self.file.read_exact(&mut bytes));
        read.map_err(|error| format!("it cannot be read: {error}"))?;
        Ok(bytes.into())
    }
}

impl Page {
    fn new(bytes: Bytes) -> Result<Page, String> {
        if bytes.len() < HEADER_BYTES {
            return Err("a page is cut short".to_owned());
        }
        let mut header = &bytes[8..];
        let flags = header.get_u16_le();
        let count = usize::from(header.get_u16_le());
        if !matches!(flags, BRANCH | LEAF) || HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err("a page has neither keys nor other pages".to_owned());
        }
        Ok(Page { is_leaf: flags == LEAF, count, bytes })
    }

    /// Returns an element. `index` must be less than `count`.
    fn element(&self, index: usize) -> Result<Element, String> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let mut element = &self.bytes[at..at + ELEMENT_BYTES];
        if !self.is_leaf {
            // Skip the position and length of the child's first key.
            element.advance(8);
            return Ok(Element::Child(element.get_u64_le()));
        }
        let flags = element.get_u32_le();
        let [position, key, value] = [(); 3].map(|()| element.get_u32_le() as usize);
        let after = |from: usize, len: usize| from.checked_add(len).filter(|end| *end <= self.bytes.len());
        let bounds = after(at, position).and_then(|from| {
            let middle = after(from, key)?;
            Some((from, middle, after(middle, value)?))
        });
        let (from, middle, end) = bounds.ok_or("a pair is not within its page")?;
        Ok(Element::Pair(Pair {
            key: self.bytes.slice(from..middle),
            value: self.bytes.slice(middle..end),
            is_bucket: flags & IS_BUCKET != 0,
        }))
    }
}

/// Pairs of a bucket, in the order of their keys.
pub(super) struct Pairs<'a, F> {
    database: &'a mut Database<F>,
    /// Pages from the root to the current one, each with the index of its next element.
    path: Vec<(Page, usize)>,
    /// Number of pages that may still be read, with the additional ones. A damaged tree could otherwise be
    /// endless.
    pages_left: u64,
}

impl<F: Read + Seek> Pairs<'_, F> {
    pub(super) fn next_pair(&mut self) -> Result<Option<Pair>, String> {
        while let Some((page, index)) = self.path.last_mut() {
            if *index == page.count {
                self.path.pop();
                continue;
            }
            let element = page.element(*index)?;
            *index += 1;
            match element {
                Element::Pair(pair) => return Ok(Some(pair)),
                Element::Child(number) => {
                    let page = self.database.page(number)?;
                    let pages = page.bytes.len() as u64 / self.database.page_bytes;
                    let left = self.pages_left.checked_sub(pages);
                    self.pages_left = left.ok_or("its pages refer to each other in a circle")?;
                    self.path.push((page, 0));
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Cursor, Result};

    const PAGE_BYTES: u32 = 512;
    const PAGES: u32 = 64;

    /// A file that counts the bytes that are read.
    struct Counted(Cursor<Vec<u8>>, usize);

    impl Read for Counted {
        fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
            let read = self.0.read(buffer)?;
            self.1 += read;
            Ok(read)
        }
    }

    impl Seek for Counted {
        fn seek(&mut self, to: SeekFrom) -> Result<u64> {
            self.0.seek(to)
        }
    }

    #[test]
    fn a_large_page_that_contains_itself_is_not_read_again_and_again() {
        let words = |words: &[u32]| -> Vec<u8> { words.iter().flat_map(|word| word.to_le_bytes()).collect() };
        // Page 2 is a branch with one child, itself, and has all other pages as additional ones.
        let meta = words(&[0, 0, 4, 0, MAGIC, VERSION, PAGE_BYTES, 0, 2, 0]);
        let branch = words(&[2, 0, u32::from(BRANCH) | 1 << 16, PAGES - 3, 0, 0, 2, 0]);
        let mut file = vec![0; (PAGES * PAGE_BYTES) as usize];
        for (page, content) in file.chunks_mut(PAGE_BYTES as usize).zip([&meta, &meta, &branch]) {
            page[..content.len()].copy_from_slice(content);
        }
        let bytes = file.len();
        let mut database = Database::open(Counted(Cursor::new(file), 0), bytes as u64).expect("a database");
        let error = database.bucket(b"key").err();
        assert_eq!(error.as_deref(), Some("its pages refer to each other in a circle"));
        assert!(database.file.1 < 4 * bytes, "{} bytes were read", database.file.1);
    }
}
