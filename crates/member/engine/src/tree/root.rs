//! The root: the only list of the state's files, with the length and the checksums of each.
//!
//! There are two copies, so that damage to one loses nothing. Each is replaced by a rename. A crash may leave
//! one old copy and one new copy. Either is correct, because nothing is removed or acknowledged until both
//! are durable.
//!
//! A stale or foreign root has a valid checksum. So an empty file, the *stamp*, has the state's id and the
//! root's generation in its name. It is created after the root is durable: a correct root is never older.
//!
//! ```text
//!   root:        SYNODST │ version (u8) │ body's length (u64) │ body's CRC-32 (u32) │ body
//!   body:        id (u64) │ generation │ sequence │ runs, each a list of descriptors │ value files
//!   descriptor:  number │ extents of the file and its top index │ first and last key │ three counts
//!   value file:  descriptor │ number and size of the removed values │ a bit for each value
//! ```

use super::file::{Extent, FileName, Kind, create_empty};
use super::merge_policy::LEVELS;
use super::table::Descriptor;
use super::values::Removed;
use crate::error::StateError;
use crate::host::{FileError, Files};
use bytes::Bytes;
use std::sync::Arc;
use synod_protocols::wire::{put_bytes, put_list, put_varint};
use synod_protocols::{DecodeError, Reader};

pub(crate) const COPIES: [&str; 2] = ["root-a", "root-b"];
/// Names of the copies while they are written.
const DRAFTS: [&str; 2] = ["root-a.new", "root-b.new"];
/// First bytes of a root. The last one is the version of the format of all the state's files.
const MAGIC: &[u8; 8] = b"SYNODST\x04";
/// Size of the magic, the body's length and the body's checksum, in bytes.
const HEADER_BYTES: usize = 20;

/// Identity of one root.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// A random number that all roots of a directory share.
    pub(crate) id: u64,
    /// A number that grows with each root.
    pub(crate) generation: u64,
}

pub(crate) struct Root {
    pub(crate) stamp: Stamp,
    /// See [`Version::sequence`](super::version::Version::sequence).
    pub(crate) sequence: u64,
    /// See [`Version::runs`](super::version::Version::runs).
    pub(crate) runs: Vec<Vec<Descriptor>>,
    pub(crate) values: Vec<(Descriptor, Removed)>,
}

/// The copies of the root in a directory. A new directory has neither valid nor damaged ones.
#[derive(Default)]
pub(crate) struct Copies {
    /// The newest comes last.
    pub(crate) valid: Vec<Root>,
    pub(crate) problems: Vec<String>,
    stamps: Vec<Stamp>,
}

/// True if this module manages the file with this name.
pub(crate) fn owns(name: &str) -> bool {
    COPIES.contains(&name) || DRAFTS.contains(&name) || Stamp::parse(name).is_some()
}

impl Copies {
    /// Reads both copies, and changes nothing. Damage is no error.
    pub(crate) fn read(files: &dyn Files) -> Result<Copies, StateError> {
        let mut copies = Copies::default();
        let names = files.list().map_err(|error| StateError::of_read(&files.path(""), error));
        let Some(names) = copies.unless_damaged(names)? else { return Ok(copies) };
        if names.iter().all(|name| DRAFTS.contains(&name.as_str())) {
            return Ok(copies);
        }
        copies.stamps = names.iter().filter_map(|name| Stamp::parse(name)).collect();
        for name in COPIES {
            let root = copies.unless_damaged(Root::read(files, name, &copies.stamps))?;
            copies.valid.extend(root);
        }
        if matches!(&copies.valid[..], [one, other] if one.stamp.id != other.stamp.id) {
            let what = format!("{} belong to different states", COPIES.join(" and "));
            copies.problems.push(StateError::damaged(&files.path(""), what).to_string());
            copies.valid.clear();
        }
        copies.valid.sort_by_key(|root| root.stamp.generation);
        Ok(copies)
    }

    /// Returns the stamp if both copies and the stamp's file agree.
    pub(crate) fn common_stamp(&self) -> Option<Stamp> {
        let [one, other] = &self.valid[..] else { return None };
        (one.stamp == other.stamp && self.stamps == [one.stamp]).then_some(one.stamp)
    }

    fn unless_damaged<T>(&mut self, result: Result<T, StateError>) -> Result<Option<T>, StateError> {
        let Err(StateError::Damaged(problem)) = result else { return result.map(Some) };
        self.problems.push(problem);
        Ok(None)
    }
}

impl Stamp {
    fn name(self) -> String {
        format!("stamp-{:016x}-{}", self.id, self.generation)
    }

    fn parse(name: &str) -> Option<Stamp> {
        let (id, generation) = name.strip_prefix("stamp-")?.split_once('-')?;
        Some(Stamp { id: u64::from_str_radix(id, 16).ok()?, generation: generation.parse().ok()? })
    }

    /// Makes this the only stamp in a directory.
    fn write(self, files: &dyn Files) -> Result<(), FileError> {
        create_empty(files, &self.name())?;
        for name in files.list()? {
            let Some(other) = Stamp::parse(&name).filter(|other| *other != self) else { continue };
            files.remove(&name)?;
            // Only a stamp that accepts the new root may return after a power loss.
            if other.objection(self).is_some() {
                files.sync_directory()?;
            }
        }
        Ok(())
    }

    /// Returns the reason why a root cannot be the current one in a directory with this stamp.
    fn objection(self, root: Stamp) -> Option<String> {
        if root.id != self.id {
            return Some(format!("it belongs to another state than {}", self.name()));
        }
        (root.generation < self.generation).then(|| format!("it is older than {}", self.name()))
    }
}

impl Root {
    /// Writes drafts of both copies durably. The contents of the files that it names must be synced.
    pub(crate) fn write_drafts(&self, files: &dyn Files) -> Result<(), FileError> {
        let body = self.encode();
        let bytes = [header(&body), body].concat();
        for draft in DRAFTS {
            files.create(draft)?;
            let written = files.append(draft, &bytes).and_then(|()| files.sync(draft));
            files.close(draft);
            written?;
        }
        // The names of new files must be durable before a root has them.
        files.sync_directory()
    }

    /// Replaces both copies by their drafts, durably.
    pub(crate) fn replace_copies(&self, files: &dyn Files) -> Result<(), FileError> {
        for (draft, copy) in DRAFTS.into_iter().zip(COPIES) {
            files.rename(draft, copy)?;
        }
        files.sync_directory()?;
        self.stamp.write(files)
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = &Descriptor> {
        self.runs.iter().flatten().chain(self.values.iter().map(|(descriptor, _)| descriptor))
    }

    fn read(files: &dyn Files, name: &str, stamps: &[Stamp]) -> Result<Root, StateError> {
        let path = &files.path(name);
        let body = read_body(files, name).map_err(|error| StateError::of_read(path, error))?;
        let body = body.ok_or_else(|| StateError::damaged(path, "it has a wrong checksum or length"))?;
        let root = Root::decode(&mut Reader::new(body)).ok().filter(|root| root.runs.len() >= LEVELS);
        let root = root.ok_or_else(|| StateError::damaged(path, "its list of files is invalid"))?;
        match stamps.iter().find_map(|stamp| stamp.objection(root.stamp)) {
            Some(objection) => Err(StateError::damaged(path, objection)),
            None => Ok(root),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.stamp.id.to_le_bytes().to_vec();
        put_varint(&mut out, self.stamp.generation);
        put_varint(&mut out, self.sequence);
        put_list(&mut out, &self.runs, |run, out| put_list(out, run, encode_descriptor));
        put_list(&mut out, &self.values, |(descriptor, removed), out| {
            encode_descriptor(descriptor, out);
            put_varint(out, removed.count);
            put_varint(out, removed.bytes);
            put_bytes(out, &removed.bits);
        });
        out
    }

    fn decode(input: &mut Reader) -> Result<Root, DecodeError> {
        let id = u64::from_le_bytes(input.array("an id")?);
        let stamp = Stamp { id, generation: input.varint("a generation")? };
        let sequence = input.varint("a sequence number")?;
        let table = |input: &mut Reader| decode_descriptor(input, Kind::Table);
        let runs = input.list("runs", |input| input.list("tables", table))?;
        let values = input.list("value files", |input| {
            let descriptor = decode_descriptor(input, Kind::Values)?;
            let count = input.varint("a count")?;
            let bytes = input.varint("a size")?;
            Ok((descriptor, Removed { count, bytes, bits: Arc::new(input.bytes("bits")?.to_vec()) }))
        })?;
        Ok(Root { stamp, sequence, runs, values })
    }
}

fn header(body: &[u8]) -> Vec<u8> {
    [&MAGIC[..], &(body.len() as u64).to_le_bytes(), &crc32fast::hash(body).to_le_bytes()].concat()
}

/// Reads the body of a copy from the disk. Returns `None` if it does not match the header.
fn read_body(files: &dyn Files, name: &str) -> Result<Option<Bytes>, FileError> {
    let found = files.read_uncached(name, 0, HEADER_BYTES)?;
    // Neither a damaged header nor a damaged length of the file may cause a large allocation.
    let len = files.len(name)?.saturating_sub(HEADER_BYTES as u64);
    if !found[MAGIC.len()..].starts_with(&len.to_le_bytes()) {
        return Ok(None);
    }
    let body = files.read_uncached(name, 0, HEADER_BYTES + len as usize)?.split_off(HEADER_BYTES);
    Ok((header(&body) == found).then_some(body))
}

fn encode_descriptor(descriptor: &Descriptor, out: &mut Vec<u8>) {
    put_varint(out, descriptor.name.number);
    descriptor.whole.encode(out);
    descriptor.top_index.encode(out);
    put_bytes(out, &descriptor.first);
    put_bytes(out, &descriptor.last);
    put_varint(out, descriptor.pairs);
    put_varint(out, descriptor.removals);
    put_varint(out, descriptor.value_bytes);
}

fn decode_descriptor(input: &mut Reader, kind: Kind) -> Result<Descriptor, DecodeError> {
    Ok(Descriptor {
        name: FileName { number: input.varint("a number")?, kind },
        whole: Extent::decode(input)?,
        top_index: Extent::decode(input)?,
        // Copied, because a slice would keep the whole root in memory.
        first: Bytes::copy_from_slice(&input.bytes("a key")?),
        last: Bytes::copy_from_slice(&input.bytes("a key")?),
        pairs: input.varint("a count")?,
        removals: input.varint("a count")?,
        value_bytes: input.varint("a size")?,
    })
}
