//! The file in which a remote agent keeps its registrations and the addresses of the members.
//!
//! It has the line `synod agent 1`, the CRC-32 of the rest (4 bytes, big-endian), and an [`AgentFile`].

use super::heartbeat::Directory;
use super::members::addresses;
use super::registry::Registry;
use crate::records::Key;
use bytes::Bytes;
use std::sync::Arc;
use synod_protocols::{Wire, wire_format};

/// Beginning of the file, with the version of its format.
const MAGIC: &[u8] = b"synod agent 1\n";

/// The circumstances in which an agent starts.
#[derive(Clone, Debug)]
pub struct Start {
    /// Name of its node.
    pub node: String,
    /// A text that changes when the machine boots.
    pub boot: String,
    /// A random key, for the case that the agent needs a new one.
    pub key: Key,
    /// Addresses of members from its configuration, at least one.
    pub seeds: Vec<String>,
}

/// The state of a remote agent that outlasts a restart. It has no results that would make a check pass.
#[derive(Clone, Debug, Default)]
pub struct AgentFile {
    node: String,
    boot: String,
    key: Key,
    pub(super) seeds: Vec<String>,
    /// `None` until a member has responded.
    pub(super) directory: Option<Directory>,
    /// True if the agent has stopped for a planned restart, so the results in the catalog were current.
    pub(super) is_handed_over: bool,
    /// True if the agent has asked to leave. That message may still be under way, so the key is spent.
    pub(super) is_leaving: bool,
    pub(super) registry: Registry,
    /// Ids of the TTL checks that were critical. The catalog may not know it yet.
    pub(super) critical: Vec<String>,
}

wire_format!(struct AgentFile { node, boot, key, seeds, directory, is_handed_over, is_leaving, registry, critical });

/// Reason why an agent cannot start with an [`AgentFile`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The content is invalid.
    #[error("it is damaged, or from a later release")]
    Damaged,
    /// It has registrations of the node with this name. Only an operator knows if the machine was renamed, or
    /// was made from the image of another one.
    #[error("it has registrations of the node {0:?}. If that is this machine, pass --node {0}")]
    OtherNode(String),
}

impl AgentFile {
    /// Returns the state for a start, from the content of the file if there is one.
    ///
    /// # Errors
    /// The content is invalid, or has the registrations of another node.
    pub fn open(content: Option<Bytes>, start: Start) -> Result<AgentFile, FileError> {
        let Start { node, boot, key, seeds } = start;
        let old = match content.map(decode).transpose()? {
            Some(old) if old.node.eq_ignore_ascii_case(&node) => old,
            Some(old) if !old.registry.0.is_empty() => return Err(FileError::OtherNode(old.node)),
            _ => return Ok(AgentFile { node, boot, key, seeds, ..AgentFile::default() }),
        };

        let keeps_key = old.boot == boot && !old.is_leaving;
        // Other seeds may belong to another cluster.
        let has_same_seeds = old.seeds.iter().any(|seed| seeds.contains(seed));
        Ok(AgentFile {
            node,
            boot,
            key: if keeps_key { old.key } else { key },
            seeds,
            directory: old.directory.filter(|_| has_same_seeds),
            is_handed_over: old.is_handed_over && keeps_key,
            is_leaving: false,
            registry: old.registry.without_results(),
            critical: old.critical,
        })
    }

    /// Returns the agent's key.
    pub fn key(&self) -> Key {
        self.key
    }

    /// Returns the addresses of all members that the agent knows, with the `current` one first.
    pub fn members(&self, current: Option<&str>) -> Arc<[String]> {
        addresses(current, self.learned(), &self.seeds, self.key.0)
    }

    /// True if the agent has learned addresses, and this is none of them.
    pub(super) fn knows_better_than(&self, member: &str) -> bool {
        let learned = self.learned();
        !learned.is_empty() && learned.iter().all(|address| address != member)
    }

    /// Returns the content of the file.
    pub(super) fn content(&self) -> Bytes {
        let body = self.to_bytes();
        [MAGIC, &crc32fast::hash(&body).to_be_bytes(), &body].concat().into()
    }

    fn learned(&self) -> &[String] {
        self.directory.as_ref().map_or(&[], |directory| &directory.members)
    }
}

fn decode(content: Bytes) -> Result<AgentFile, FileError> {
    let (checksum, body) =
        content.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk).ok_or(FileError::Damaged)?;
    if u32::from_be_bytes(*checksum) != crc32fast::hash(body) {
        return Err(FileError::Damaged);
    }
    AgentFile::from_bytes(content.slice_ref(body)).map_err(|_| FileError::Damaged)
}
