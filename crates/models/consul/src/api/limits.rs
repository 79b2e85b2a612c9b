//! Limits that a member checks before it proposes a command.
//!
//! They apply only to what a request writes. So stored records can be read and deleted under any limits.

use super::{Parsed, Reply};
use crate::command::{Command, Limit, Op, Verb};
use crate::footprint;
use synod_protocols::Wire;
use synod_protocols::wire::{DecodeError, Reader};

/// Limits of the member that serves a request. Beyond them, the response has the status 413.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Maximum number of operations in a transaction, and of checks in a registration or a session.
    pub ops_max: usize,
    /// Maximum length of a key in bytes, up to [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX).
    pub key_bytes_max: usize,
    /// Maximum size of a value, in bytes.
    pub value_bytes_max: usize,
    /// Maximum decoded size of a session, node, service or check, in bytes.
    pub record_bytes_max: usize,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits {
            ops_max: 128,
            key_bytes_max: 4 << 10,
            value_bytes_max: 512 << 10,
            record_bytes_max: 32 << 10,
        }
    }
}

impl Wire for RequestLimits {
    fn encode(&self, out: &mut Vec<u8>) {
        for limit in [self.ops_max, self.key_bytes_max, self.value_bytes_max, self.record_bytes_max] {
            (limit as u64).encode(out);
        }
    }

    fn decode(input: &mut Reader) -> Result<RequestLimits, DecodeError> {
        let mut next = || u64::decode(input).map(|limit| limit as usize);
        Ok(RequestLimits {
            ops_max: next()?,
            key_bytes_max: next()?,
            value_bytes_max: next()?,
            record_bytes_max: next()?,
        })
    }
}

impl RequestLimits {
    pub(super) fn check(&self, command: &Command) -> Parsed<()> {
        match command {
            Command::Txn { ops } => ops.iter().try_for_each(|op| self.check_op(op)),
            Command::CreateSession { session } => {
                self.check_count("Session contains too many checks", session.checks.len())?;
                self.check_record(footprint::of(session))
            }
            Command::Publish { publication, .. } => {
                let services = publication.services.iter().map(footprint::of);
                services
                    .chain(publication.checks.iter().map(footprint::of))
                    .try_for_each(|it| self.check_record(it))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_count(&self, why: &str, count: usize) -> Parsed<()> {
        if count > self.ops_max {
            return Err(Reply::text(413, format!("{why} ({count} > {})", self.ops_max)).at(Limit::Ops.name()));
        }
        Ok(())
    }

    fn check_op(&self, op: &Op) -> Parsed<()> {
        match op {
            Op::Key { key, verb } => {
                let Some(content) = verb.content() else { return Ok(()) };
                // A release creates no key.
                if !matches!(verb, Verb::Unlock { .. }) {
                    check_size("Key", key.len() as u64, self.key_bytes_max, Limit::KeySize)?;
                }
                check_size("Value", content.value.len() as u64, self.value_bytes_max, Limit::ValueSize)
            }
            Op::Node { verb, node } if verb.sets() => self.check_record(footprint::of(node)),
            Op::Service { verb, service, .. } if verb.sets() => self.check_record(footprint::of(service)),
            Op::Check { verb, check, .. } if verb.sets() => self.check_record(footprint::of(check)),
            _ => Ok(()),
        }
    }

    pub(super) fn check_record(&self, bytes: u64) -> Parsed<()> {
        check_size("Definition", bytes, self.record_bytes_max, Limit::RecordSize)
    }
}

fn check_size(what: &str, bytes: u64, max: usize, limit: Limit) -> Parsed<()> {
    if bytes > max as u64 {
        // Clients match both of Consul's wordings. OpenTofu splits its state if it finds "too large".
        let why = format!("{what} exceeds {max} byte limit, so it is too large");
        return Err(Reply::text(413, why).at(limit.name()));
    }
    Ok(())
}
