#![doc = include_str!("../README.md")]
//!
//! # Modules
//!
//! Each module uses only those before it:
//!
//! - [`history`]: operations, the recorder and the file format;
//! - [`answer`]: verdicts with their evidence, as text and as a text diagram;
//! - [`model`]: registers, queues, locks and other objects, with fast algorithms for some (`shortcuts`);
//! - [`import`]: file formats of other tools;
//! - `search`: linearizability and sequential consistency of any object;
//! - `transactions`: isolation levels, causal consistency, session guarantees;
//! - `coordination`: watches, leases and locks;
//! - `delivery`: lost, duplicated and reordered messages of queues and logs;
//! - [`judge`]: all models of an object, also those that need no order;
//! - [`report`]: a judgement as text, JSON, JUnit or HTML.
//!
//! Not implemented: fast algorithms for sets that have both removals and whole-set reads, and causal models
//! for list-append.

pub mod answer;
pub mod history;
pub mod import;
pub mod judge;
pub mod model;
pub mod report;

mod coordination;
mod delivery;
mod parallel;
mod search;
mod transactions;
mod unpack;

use std::fmt;

pub use history::format::{BYTES_MAX, HistoryWriter, InvocationMetadata, ReadLimits};
pub use report::picture;
pub use search::linearizable;
pub use unpack::unpacked;

/// An error in the input, or while reading or writing it.
#[derive(Debug)]
pub enum Error {
    /// The text is not a valid history. Fix the file, or the recorder that wrote it.
    Malformed {
        /// Line in the input, counted from 1.
        line: u64,
        /// The problem, and what was expected instead.
        problem: String,
    },
    /// The history is well formed, but the model does not support one of its operations.
    NotOfThisObject {
        /// Index of the operation in [`history::History::operations`].
        operation: usize,
        /// The call as text, such as `put x = 1`.
        call: String,
        /// The problem, and what was expected instead.
        problem: String,
    },
    /// The object of the history is not known. Name it, or supply a model.
    UnknownObject {
        /// The reason.
        problem: String,
    },
    /// The program of a user's model has failed, so there is no verdict.
    Model {
        /// The failure, as the rest of a sentence that begins with "the model".
        problem: String,
    },
    /// The input exceeds a limit. Raise the limit or split the history.
    TooLarge {
        /// Line in the input, counted from 1.
        line: u64,
        /// The limit's name.
        limit: &'static str,
        /// The limit's value.
        value: u64,
    },
    /// An I/O error of the reader or writer.
    Io(std::io::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Malformed { line, problem } => write!(f, "line {line}: {problem}"),
            Error::NotOfThisObject { operation, call, problem } => {
                write!(f, "operation {operation} ({call}): {problem}")
            }
            Error::UnknownObject { problem } => f.write_str(problem),
            Error::Model { problem } => write!(f, "the model {problem}"),
            Error::TooLarge { line, limit, value } => write!(
                f,
                "line {line}: {limit} exceeded (the limit is {value}); raise it, or split the history"
            ),
            Error::Io(error) => write!(f, "the history could not be read or written: {error}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Io(error) => Some(error),
            _ => None,
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Io(error)
    }
}
