//! A program's own state machine, with typed commands and request ids.
//!
//! A program implements [`StateMachine`]. [`Application`] decodes the log's entries for it, and deduplicates
//! them by [`RequestId`]. The library `synod-embed` runs it on real machines, and `synod-sim` under faults.
//!
//! Snapshots pass through the traits [`Read`] and [`Write`]. The host decides what is behind them.

mod request_ids;

pub use request_ids::{InvalidRequestId, REQUESTS_REMEMBERED_MAX, RESPONSE_BYTES_REMEMBERED_MAX, RequestId};

use bytes::Bytes;
use request_ids::{Lookup, Responses};
use std::fmt;
use std::io::{self, Read, Write};
use synod_protocols::log::Index;
use synod_protocols::{DecodeError, Reader, Wire};

/// A replicated state machine.
///
/// **It must be deterministic.** Every replica applies the same commands in the same order, and again after a
/// restart, and must reach the same state. `apply` must not use clocks, random numbers or the iteration order
/// of a `HashMap`. If a command depends on such a value, include the value in the command.
pub trait StateMachine: Send + 'static {
    /// A change of the state. The log stores its encoding, so later versions of the program must decode it. A
    /// replica that cannot decode a command stops: upgrade all replicas before you propose a new kind.
    type Command: Wire + fmt::Debug + Send + 'static;
    /// Result of a command. Its encoding is stored if the command has a [`RequestId`].
    type Response: Wire + fmt::Debug + Send + 'static;
    /// A read-only request. It never leaves the process.
    type Query: fmt::Debug + Clone + Send + 'static;
    /// Result of a query.
    type Answer: fmt::Debug + Send + 'static;

    /// Applies a command. An invalid command has been committed too: report the error in the response.
    ///
    /// `index` is the command's position in the log. It is the same on every replica and increases with every
    /// command, so it can serve as an id or a fencing token.
    fn apply(&mut self, index: Index, command: Self::Command) -> Self::Response;

    /// Answers a query from the current state.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Writes the whole state, of any size. `out` is buffered. Called before the log is truncated, and when
    /// another replica is too far behind to catch up from the log.
    ///
    /// # Errors
    /// The error of `out`. The replica stops and reports it.
    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()>;

    /// Replaces the state with one that [`StateMachine::snapshot`] wrote, perhaps on another replica or in an
    /// earlier version of the program. `input` is buffered, and ends with the snapshot.
    ///
    /// # Errors
    /// The error of `input`, or [`io::ErrorKind::InvalidData`]. The replica stops and reports it.
    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()>;
}

/// Encodes a command for the log, with its request id if it has one.
pub fn entry(id: Option<RequestId>, command: &impl Wire) -> Bytes {
    let mut out = Vec::new();
    id.encode(&mut out);
    command.encode(&mut out);
    out.into()
}

/// Decodes the result of [`entry`].
///
/// # Errors
/// The bytes are not an entry with a command of this type.
pub fn open_entry<C: Wire>(entry: Bytes) -> Result<(Option<RequestId>, C), DecodeError> {
    let mut reader = Reader::new(entry);
    Ok((Wire::decode(&mut reader)?, C::from_bytes(reader.into_rest())?))
}

/// Result of applying an entry.
#[derive(Debug, PartialEq, Eq)]
pub enum Execution<R> {
    /// The command was applied, with this response.
    Applied(R),
    /// The command was skipped, because one with its request id was applied before. Has that encoded
    /// response.
    Repeated(Bytes),
    /// The command was skipped, because its request id is too old to tell if it was applied before.
    Expired,
}

/// A program's state machine, and the responses to its latest commands with request ids. Both are replicated.
#[derive(Debug)]
pub struct Application<M> {
    machine: M,
    responses: Responses,
}

impl<M: StateMachine> Application<M> {
    /// Creates the state of a new cluster.
    pub fn new(machine: M) -> Application<M> {
        Application { machine, responses: Responses::default() }
    }

    /// Returns the program's state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the number of request ids whose responses are stored.
    pub fn requests_remembered(&self) -> usize {
        self.responses.len()
    }

    /// Applies a committed [`entry`], at most once for each request id.
    ///
    /// # Errors
    /// The entry cannot be decoded. The replica must stop: replicas with a newer program do apply the
    /// command.
    pub fn apply(&mut self, index: Index, entry: Bytes) -> Result<Execution<M::Response>, DecodeError> {
        let (id, command) = open_entry(entry)?;
        let Some(id) = id else { return Ok(Execution::Applied(self.machine.apply(index, command))) };
        Ok(match self.responses.look_up(index, id) {
            Lookup::Found(response) => Execution::Repeated(response),
            Lookup::Expired => Execution::Expired,
            Lookup::New => {
                let response = self.machine.apply(index, command);
                self.responses.insert(index, id, response.to_bytes());
                Execution::Applied(response)
            }
        })
    }

    /// Writes the stored responses after their length, and then the program's snapshot.
    ///
    /// # Errors
    /// As [`StateMachine::snapshot`].
    pub fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        let responses = self.responses.to_bytes();
        out.write_all(&(responses.len() as u64).to_le_bytes())?;
        out.write_all(&responses)?;
        self.machine.snapshot(out)
    }

    /// Replaces the state with one that [`Application::snapshot`] wrote.
    ///
    /// # Errors
    /// As [`StateMachine::restore`]. The state must not be used afterwards.
    pub fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut len = [0; 8];
        let mut responses = Vec::new();
        input.read_exact(&mut len)?;
        input.take(u64::from_le_bytes(len)).read_to_end(&mut responses)?;
        self.responses = Responses::from_bytes(responses.into())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.machine.restore(input)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sum of all commands.
    #[derive(Debug, Default)]
    struct Sum(u64);

    impl StateMachine for Sum {
        type Command = u64;
        type Response = u64;
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, _index: Index, command: u64) -> u64 {
            self.0 += command;
            self.0
        }

        fn query(&self, (): &()) -> u64 {
            self.0
        }

        fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
            out.write_all(&self.0.to_le_bytes())
        }

        fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes)?;
            self.0 = u64::from_le_bytes(bytes);
            Ok(())
        }
    }

    fn restored(from: &Application<Sum>) -> Application<Sum> {
        let mut snapshot = Vec::new();
        let mut to = Application::new(Sum::default());
        from.snapshot(&mut snapshot).expect("written");
        to.restore(&mut &snapshot[..]).expect("restored");
        to
    }

    #[test]
    fn a_repeated_request_gets_the_first_response_also_after_a_snapshot() {
        let mut sum = Application::new(Sum::default());
        let id = RequestId::new(Index(0), [1; 16]);
        assert_eq!(sum.apply(Index(1), entry(Some(id), &5_u64)), Ok(Execution::Applied(5)));
        assert_eq!(sum.apply(Index(2), entry(None, &1_u64)), Ok(Execution::Applied(6)));
        assert_eq!(sum.apply(Index(3), entry(None, &1_u64)), Ok(Execution::Applied(7)));
        for mut sum in [restored(&sum), sum] {
            assert_eq!(
                sum.apply(Index(4), entry(Some(id), &5_u64)),
                Ok(Execution::Repeated(5_u64.to_bytes()))
            );
            assert_eq!(sum.machine().0, 7);
        }
    }

    #[test]
    fn a_forgotten_request_is_never_applied_again() {
        let mut sum = Application::new(Sum::default());
        let request = |index: u64| entry(Some(RequestId::new(Index(index - 1), [0; 16])), &1_u64);
        let last = REQUESTS_REMEMBERED_MAX as u64 + 1;
        for index in 1..=last {
            assert_eq!(sum.apply(Index(index), request(index)), Ok(Execution::Applied(index)));
        }
        for mut sum in [restored(&sum), sum] {
            assert_eq!(sum.apply(Index(last + 1), request(1)), Ok(Execution::Expired));
            assert_eq!(sum.apply(Index(last + 2), request(2)), Ok(Execution::Repeated(2_u64.to_bytes())));
            assert_eq!((sum.machine().0, sum.requests_remembered()), (last, REQUESTS_REMEMBERED_MAX));
        }
    }

    #[test]
    fn an_unknown_command_is_an_error_and_changes_nothing() {
        let mut sum = Application::new(Sum::default());
        assert!(sum.apply(Index(1), entry(None, &(1_u64, 2_u64))).is_err());
        assert_eq!(sum.machine().0, 0);
    }

    #[test]
    fn the_formats_of_entries_and_snapshots_are_unchanged() {
        let mut sum = Application::new(Sum::default());
        let mut snapshot = Vec::new();
        let request = entry(Some(RequestId::new(Index(2), [7; 16])), &5_u64);
        assert_eq!(request, [&[1, 2][..], &[7; 16], &[5]].concat());
        sum.apply(Index(3), request).expect("applied");
        sum.snapshot(&mut snapshot).expect("written");
        let responses = [&[0, 1, 3, 2][..], &[7; 16], &[1, 5]].concat();
        assert_eq!(snapshot, [&22_u64.to_le_bytes()[..], &responses, &5_u64.to_le_bytes()].concat());
        for len in 0..snapshot.len() {
            assert!(sum.restore(&mut &snapshot[..len]).is_err(), "{len}");
        }
    }
}
