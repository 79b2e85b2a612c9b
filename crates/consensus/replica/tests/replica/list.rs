//! A state machine that stores the commands in order. Its storage can lose the latest commits.

use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use synod_protocols::Reader;
use synod_protocols::log::{Index, Ticket};
use synod_protocols::wire::put_bytes;
use synod_replica::{InvalidPart, Part, StagingStep, StateMachine, Stored, Versions, WallTime};

/// Size that the list claims for each answer, in bytes.
pub(crate) const ANSWER_BYTES: usize = 1 << 20;
/// A command of the next version.
pub(crate) const NEW_COMMAND: &[u8] = b"new in the next version";

#[derive(Clone, Debug, Default)]
pub(crate) struct List {
    pub(crate) commands: Vec<Bytes>,
    stored: Option<Stored>,
    /// Each commit: the number of commands so far, and the replica's metadata.
    commits: Vec<(usize, Stored)>,
    /// Number of commits that a crash cannot undo.
    pub(crate) durable: usize,
    /// Number of commits at the last request to make them durable.
    persisting: Option<(Ticket, usize)>,
    staged: Vec<Bytes>,
    pub(crate) queries: Cell<u64>,
    /// Commands whose data it was asked to fetch.
    pub(crate) prefetched: RefCell<Vec<Bytes>>,
    /// True if none of its data is cached.
    pub(crate) is_cold: bool,
    /// Room for changes in bytes, if it is limited.
    pub(crate) room: Option<usize>,
    /// Step that would wait for the disk.
    pub(crate) blocked: Option<StagingStep>,
    /// Command whose application panics.
    pub(crate) poison: Option<Bytes>,
    /// Command that this member cannot decode.
    pub(crate) unknown: Option<Bytes>,
    /// Damage that the storage reports until the next installation.
    pub(crate) damage: Option<String>,
    /// The cluster's version at the last command.
    pub(crate) version: u8,
}

impl List {
    /// Returns the list after a crash that loses the last `lost` commits, as far as they are not durable.
    pub(crate) fn crash(&self, lost: usize) -> List {
        let mut commits = self.commits.clone();
        commits.truncate(commits.len().saturating_sub(lost).max(self.durable));
        let (len, stored) = commits.last().map_or((0, None), |(len, stored)| (*len, Some(stored.clone())));
        let commands = self.commands[..len].to_vec();
        let durable = self.durable;
        List { commands, stored, commits, durable, ..List::default() }
    }

    /// Returns the number of commits that a crash can undo.
    pub(crate) fn commits(&self) -> usize {
        self.commits.len() - self.durable
    }
}

impl StateMachine for List {
    type Query = ();
    type Answer = usize;
    type Response = usize;
    type Error = Infallible;
    type View = Vec<Bytes>;

    fn required_version(&self, command: &Bytes) -> Option<u8> {
        let required = Versions::FIRST + u8::from(command == NEW_COMMAND);
        (self.unknown.as_ref() != Some(command)).then_some(required)
    }

    fn set_version(&mut self, version: u8) {
        self.version = version;
    }

    fn apply(&mut self, _index: Index, _: WallTime, command: Bytes) -> Result<usize, Infallible> {
        assert!(self.poison.as_ref() != Some(&command), "a bug");
        self.commands.push(command);
        Ok(self.commands.len())
    }

    fn prefetch(&self, command: Bytes) -> bool {
        self.prefetched.borrow_mut().push(command);
        self.is_cold
    }

    fn query(&mut self, (): ()) -> Result<usize, Infallible> {
        self.queries.set(self.queries.get() + 1);
        Ok(self.commands.len())
    }

    /// Claims that answers are large.
    fn answer_bytes(_answer: &usize) -> usize {
        ANSWER_BYTES
    }

    fn room_bytes(&self) -> usize {
        self.room.unwrap_or(usize::MAX)
    }

    fn damage(&self) -> Option<String> {
        self.damage.clone()
    }

    fn uncommitted_bytes(&self) -> usize {
        let committed = self.commits.last().map_or(0, |(len, _)| *len);
        self.commands[committed..].iter().map(Bytes::len).sum()
    }

    fn metadata(&self) -> Result<Option<Stored>, Infallible> {
        Ok(self.stored.clone())
    }

    fn commit(&mut self, stored: Stored) -> Result<(), Infallible> {
        self.stored = Some(stored.clone());
        self.commits.push((self.commands.len(), stored));
        Ok(())
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), Infallible> {
        assert!(self.persisting.is_none(), "one is under way at a time");
        self.persisting = Some((ticket, self.commits.len()));
        Ok(())
    }

    fn persisted(&mut self, ticket: Ticket) {
        if let Some((_, commits)) = self.persisting.take_if(|(asked, _)| *asked == ticket) {
            self.durable = self.durable.max(commits);
        }
    }

    fn view(&mut self) -> Result<Vec<Bytes>, Infallible> {
        let committed = self.commits.last().map_or(0, |(len, _)| *len);
        assert_eq!(committed, self.commands.len(), "a view follows a commit");
        Ok(self.commands.clone())
    }

    fn read(&self, view: &Vec<Bytes>, from: &Bytes, bytes_max: usize) -> Result<Part, Infallible> {
        let from = from.first_chunk::<8>().map_or(0, |from| u64::from_le_bytes(*from) as usize);
        let mut bytes = Vec::new();
        let mut at = from;
        while at < view.len() && (at == from || bytes.len() < bytes_max) {
            put_bytes(&mut bytes, &view[at]);
            at += 1;
        }
        let next = (at < view.len()).then(|| Bytes::from((at as u64).to_le_bytes().to_vec()));
        Ok(Part { bytes: bytes.into(), next })
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, Infallible> {
        if first {
            self.staged.clear();
        }
        let mut reader = Reader::new(part);
        while reader.remaining() > 0 {
            match reader.bytes("a command") {
                Ok(command) => self.staged.push(command),
                Err(why) => return Ok(Err(InvalidPart(why.to_string()))),
            }
        }
        Ok(Ok(()))
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, Infallible> {
        Ok(self.blocked != Some(next))
    }

    fn unstage(&mut self) {
        assert_ne!(self.blocked, Some(StagingStep::Unstage), "the member would wait");
        self.staged.clear();
    }

    fn install(&mut self, stored: Stored) -> Result<(), Infallible> {
        self.commands = std::mem::take(&mut self.staged);
        self.stored = Some(stored.clone());
        self.commits = vec![(self.commands.len(), stored)];
        self.durable = 1;
        self.persisting = None;
        self.damage = None;
        Ok(())
    }
}
