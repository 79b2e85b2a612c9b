//! The replicated state around a program's state machine.
//!
//! Snapshots pass through the traits [`Read`] and [`Write`]. The host decides what is behind them.

use crate::encoding::{chain, decode, encode};
use crate::entry::Entry;
use crate::request_ids::{Lookup, Responses};
use crate::versions::Versions;
use crate::{Digest, EncodingError, RequestId, StateMachine, Version};
use bytes::Bytes;
use std::io::{self, Read, Write};
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire};

/// Result of applying an entry.
#[derive(Debug, PartialEq, Eq)]
pub enum Execution<R> {
    /// The command was applied, with this response.
    Applied(R),
    /// The command was skipped, because one with its request id was applied before, with this response.
    Repeated(Result<R, EncodingError>),
    /// The command was skipped, because its request id is too old to tell if it was applied before.
    Expired,
    /// The command was skipped, because not all members run this version yet.
    Requires(Version),
    /// The entry came from [`Application::version_entry`].
    Versioned,
}

/// Reason why this program cannot follow its cluster. The replica must stop, because others may continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplicationError {
    /// The program is too old.
    #[error(
        "the cluster uses version {cluster} of the program, but this member runs version {program}: \
         upgrade it"
    )]
    Outdated {
        /// Version of the cluster.
        cluster: Version,
        /// Version of this member.
        program: Version,
    },
    /// A command cannot be deserialized.
    #[error(
        "the command cannot be decoded: {0}. Run the program that proposed it, and declare new commands with \
         `StateMachine::VERSION`"
    )]
    Command(EncodingError),
    /// A snapshot cannot be read or deserialized.
    #[error("the snapshot cannot be decoded: {0}. If the state has a new field, give it `#[serde(default)]`")]
    Snapshot(EncodingError),
}

/// A program's state machine, the responses to its latest commands with request ids, and the versions of the
/// members.
#[derive(Clone, Debug)]
pub struct Application<M> {
    /// Version that this member runs. All other fields are replicated.
    program: Version,
    versions: Versions,
    responses: Responses,
    machine: M,
}

impl<M: StateMachine> Application<M> {
    /// Creates the state of a new cluster. `program` is [`StateMachine::VERSION`], unless an older member is
    /// simulated.
    pub fn new(program: Version, machine: M) -> Application<M> {
        Application { program, versions: Versions::default(), responses: Responses::default(), machine }
    }

    /// Returns the program's state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the version that all members understand, or `None` before the first entry.
    pub fn cluster_version(&self) -> Option<Version> {
        self.versions.cluster
    }

    /// Returns the number of request ids whose responses are stored.
    pub fn requests_remembered(&self) -> usize {
        self.responses.len()
    }

    /// Applies a committed entry, at most once for each request id.
    ///
    /// # Errors
    /// This program does not understand the entry.
    pub fn apply(&mut self, index: Index, entry: Bytes) -> Result<Execution<M::Response>, ApplicationError> {
        let entry =
            Entry::from_bytes(entry).map_err(|error| ApplicationError::Command(EncodingError::of(error)))?;
        if let Entry::Command { program, .. } | Entry::Announce { program, .. } = entry
            && self.versions.cluster.is_none()
        {
            self.raise(program)?;
        }
        match entry {
            Entry::Command { required, id, command, .. } => {
                return self.on_command(index, required, id, &command);
            }
            Entry::Announce { program, member } => self.versions.announce(member, program),
            Entry::Raise { members } => self.versions.next(&members).map_or(Ok(()), |to| self.raise(to))?,
        }
        Ok(Execution::Versioned)
    }

    /// Returns the entry that the member `me` must propose next for an upgrade. `led` has all members,
    /// including learners, if `me` is their leader, and is empty otherwise. Duplicates do no harm.
    pub fn version_entry(&self, me: NodeId, led: &[NodeId]) -> Option<Bytes> {
        if self.versions.of(me) != Some(self.program) {
            return Some(Entry::Announce { program: self.program, member: me }.to_bytes());
        }
        self.versions.next(led).map(|_| Entry::Raise { members: led.to_vec() }.to_bytes())
    }

    /// Forgets the versions of the members, because a restored cluster uses their ids again.
    pub fn forget_members(&mut self) {
        self.versions.announced.clear();
    }

    /// True if this member takes part in comparisons. One that is ahead of the cluster's version does not,
    /// because its state may have additional fields.
    pub fn is_comparable(&self) -> bool {
        self.versions.cluster == Some(self.program)
    }

    /// Returns the digest for a comparison. Its highest bit is clear, because the replica reserves it.
    ///
    /// # Errors
    /// As [`StateMachine::digest`].
    pub fn digest(&self) -> Result<Digest, EncodingError> {
        // Stored responses are left out, because equal ones can have different encodings.
        Ok(Digest(chain(self.program.0, self.machine.digest()?.0) >> 1))
    }

    /// Writes the versions and the stored responses after their length, and then the program's state.
    ///
    /// # Errors
    /// The error of `out`, or the state cannot be serialized.
    pub fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut head = Vec::new();
        self.versions.encode(&mut head);
        self.responses.encode(&mut head);
        out.write_all(&(head.len() as u64).to_le_bytes())?;
        out.write_all(&head)?;
        rmp_serde::encode::write_named(out, &self.machine).map_err(|error| match error {
            rmp_serde::encode::Error::InvalidValueWrite(error) => error.into(),
            other => io::Error::other(other),
        })
    }

    /// Reads a state that [`Application::snapshot`] wrote, perhaps in another version of the program.
    ///
    /// # Errors
    /// The input is not such a state, or its cluster is too new for `program`.
    pub fn restore(program: Version, input: &mut dyn Read) -> Result<Application<M>, ApplicationError> {
        let (versions, responses) = read_head(input).map_err(ApplicationError::Snapshot)?;
        versions.cluster.map_or(Ok(()), |cluster| check(program, cluster))?;
        let machine = rmp_serde::from_read(input)
            .map_err(|error| ApplicationError::Snapshot(EncodingError::of(error)))?;
        Ok(Application { program, versions, responses, machine })
    }

    fn on_command(
        &mut self,
        index: Index,
        required: Version,
        id: Option<RequestId>,
        command: &[u8],
    ) -> Result<Execution<M::Response>, ApplicationError> {
        match id.map_or(Lookup::New, |id| self.responses.look_up(index, id)) {
            Lookup::Found(response) if response.is_empty() => {
                return Ok(Execution::Repeated(Err(EncodingError::of("it is no longer stored"))));
            }
            Lookup::Found(response) => return Ok(Execution::Repeated(decode(&response))),
            Lookup::Expired => return Ok(Execution::Expired),
            Lookup::New if Some(required) > self.versions.cluster => {
                return Ok(Execution::Requires(required));
            }
            Lookup::New => {}
        }

        let response = self.machine.apply(index, decode(command).map_err(ApplicationError::Command)?);
        if let Some(id) = id {
            // Without an encoding, a retry still finds the id, and fails to decode the response.
            self.responses.insert(index, id, encode(&response).unwrap_or_default());
        }
        Ok(Execution::Applied(response))
    }

    fn raise(&mut self, to: Version) -> Result<(), ApplicationError> {
        check(self.program, to)?;
        let from = self.versions.cluster.unwrap_or(Version::FIRST);
        if from < to {
            self.machine.upgrade(from, to);
        }
        self.versions.raise(to);
        Ok(())
    }
}

fn check(program: Version, cluster: Version) -> Result<(), ApplicationError> {
    if cluster <= program { Ok(()) } else { Err(ApplicationError::Outdated { cluster, program }) }
}

fn read_head(input: &mut dyn Read) -> Result<(Versions, Responses), EncodingError> {
    let mut len = [0; 8];
    let mut head = Vec::new();
    input.read_exact(&mut len).map_err(EncodingError::of)?;
    input.take(u64::from_le_bytes(len)).read_to_end(&mut head).map_err(EncodingError::of)?;
    Wire::from_bytes(head.into()).map_err(EncodingError::of)
}
