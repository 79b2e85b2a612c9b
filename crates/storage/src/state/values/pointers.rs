//! Conversion of value files from the first format, in which the tree had a pointer for each value.
//!
//! The values of each file are stored again, like a memtable. Then a second run removes its pointers and its
//! descriptor. After a crash between the two, the same values are stored once more.

use super::super::{Memtable, StateError};
use super::file::{Pointer, ValueFile, damaged};
use super::{RESERVED, ValueFiles};
use bytes::Bytes;
use fjall::Keyspace;
use std::path::Path;
use synod_protocols::{DecodeError, Reader};

/// A file of the first format.
pub(super) struct OldFile {
    pub(super) number: u64,
    file: ValueFile,
    bytes: u64,
    /// Keys of the first and the last value.
    keys: (Bytes, Bytes),
}

/// Returns the files of the first format that a tree refers to.
pub(super) fn old_files(tree: &Keyspace, folder: &Path) -> Result<Vec<OldFile>, StateError> {
    let decode = |value: &[u8]| -> Result<_, DecodeError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(value));
        let (bytes, ..) = (reader.varint("a length")?, reader.varint("a count")?, reader.varint("a size")?);
        Ok((bytes, (reader.bytes("a key")?, reader.bytes("a key")?)))
    };
    let mut files = Vec::new();
    // The first byte of a file's number is always 0.
    for pair in tree.prefix([RESERVED, 0]) {
        let (key, value) = pair.into_inner()?;
        let (Ok(number), Ok((bytes, keys))) = (key[1..].try_into().map(u64::from_be_bytes), decode(&value))
        else {
            return Err(damaged(folder, "the descriptor of a file is invalid").into());
        };
        files.push(OldFile { number, file: ValueFile::existing(folder, number, bytes)?, bytes, keys });
    }
    Ok(files)
}

/// Moves the values of a file to a new one, and removes the file.
pub(super) fn convert(old: OldFile, tree: &Keyspace, files: &mut ValueFiles) -> Result<(), StateError> {
    let decode = |pointer: Bytes| -> Result<_, DecodeError> {
        let mut reader = Reader::new(pointer);
        let (file, offset, len) =
            (reader.varint("a file")?, reader.varint("an offset")?, reader.varint("a length")?);
        Ok((file, Pointer { offset, len, checksum: u32::from_le_bytes(reader.array("a checksum")?) }))
    };
    let mut memtable = Memtable::default();
    for pair in tree.range(&old.keys.0[..]..=&old.keys.1[..]) {
        let (key, pointer) = pair.into_inner()?;
        match decode(pointer.into()) {
            Ok((file, _)) if file != old.number => {}
            Ok((_, pointer)) if pointer.offset.saturating_add(pointer.len) <= old.bytes => {
                memtable.write(&mut [(&key[..], Some(&old.file.read(&key, pointer)?[..]))].into_iter());
            }
            _ => return Err(damaged(&old.file.path, "a pointer to it is invalid").into()),
        }
    }
    files.store(tree, &memtable, &|| {})?;
    let mut run = tree.start_ingestion()?;
    memtable.range(&[], None).try_for_each(|record| run.write_tombstone(record.key))?;
    run.write_tombstone([&[RESERVED][..], &old.number.to_be_bytes()].concat())?;
    run.finish()?;
    old.file.set_needed(false);
    Ok(())
}
