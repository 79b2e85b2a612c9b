//! The log entries of permitted writes, and the responses to permitted reads.

use super::errors::StoreError;
use super::{Context, Login, Response, ServiceConfig, ServiceState, users};
use crate::auth::Auth;
use crate::kv::{Answer, Query};
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::{PutRequest, RequestOp, ResponseHeader, TxnRequest, request_op};
use crate::{
    Command, CommandLimits, PastReads, Refusal, change_entry, checked_entry, checked_lease_entry,
    limited_entry,
};
use bytes::Bytes;
use synod_replica::disk_space::Growth;

/// Memory that a proposed change of users and roles may add. It counts until it is
/// [released](ServiceState::release).
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    bytes: u64,
}

impl Command {
    /// Returns the space that the command needs. As in etcd, everything that ends leases or deletes keys is
    /// accepted without free space.
    pub fn growth(&self) -> Growth {
        match self {
            Command::LeaseGrant(_) => Growth::of_record(0),
            Command::Put(put) => growth_by_put(put),
            Command::Txn(txn) => growth_by_txn(txn),
            _ => Growth::None,
        }
    }

    /// Completes the [`encoded`](Command::encode) command with a member's limits, and with the revision of
    /// the users that permit it.
    ///
    /// # Errors
    /// The login is invalid.
    pub fn entry(
        &self,
        encoded: Bytes,
        auth: &Auth,
        login: &Login,
        limits: CommandLimits,
    ) -> Result<Bytes, Refusal> {
        let encoded = limited_entry(self, encoded, limits);
        Ok(match auth.checked() {
            None => encoded,
            Some(revision) if self.guarded_leases().is_empty() => checked_entry(revision, &encoded),
            Some(revision) => checked_lease_entry(revision, login.user(auth)?, &encoded),
        })
    }
}

impl Context<'_> {
    /// Same as [`Store::begin_past_reads`](crate::Store::begin_past_reads), with this member's limits.
    pub fn begin_past_reads(&mut self, txn: &TxnRequest) -> Option<Box<PastReads>> {
        let ServiceConfig { command_limits, limits, .. } = &self.state.config;
        self.store.begin_past_reads(txn, command_limits.result_bytes_max, limits.response_compactions_max)
    }

    /// Same as [`Store::prepare_past_part`](crate::Store::prepare_past_part).
    ///
    /// # Errors
    /// The store refuses the read.
    pub fn prepare_past_part(
        &mut self,
        reads: &mut PastReads,
        response: &mut Response,
    ) -> Result<bool, Refusal> {
        let (Response::Command(crate::Response::Txn(txn)) | Response::ReadTxn(txn)) = response else {
            return Ok(false);
        };
        self.store.prepare_past_part(reads, txn, self.state.config.part_entries)
    }

    /// Encodes a change of users or roles, with `hash` instead of its password. The log refuses it unless
    /// the users still have the revision `checked`.
    ///
    /// # Errors
    /// The users and roles would exceed their limits.
    pub fn users_entry(
        &mut self,
        change: &Change,
        hash: String,
        checked: Option<u64>,
    ) -> Result<(Bytes, Reservation), Refusal> {
        let change = users::with_hash(change, hash);
        let ServiceState { config, auth_bytes_proposed, .. } = self.state;
        let bytes =
            self.store.auth().check_room(&change.clone().into(), *auth_bytes_proposed, config.auth_limits)?;
        *auth_bytes_proposed += bytes;

        let entry = change_entry(change);
        let entry = checked.map_or(entry.clone(), |revision| checked_entry(revision, &entry));
        Ok((entry, Reservation { bytes }))
    }

    /// Completes the response of an applied command.
    pub fn applied(&self, mut response: crate::Response) -> Response {
        self.complete(response.header_mut());
        Response::Command(response)
    }

    /// Runs a query on this member's state.
    ///
    /// # Errors
    /// The store refuses the query, or cannot be read.
    pub fn query(&self, query: &Query) -> Result<Response, StoreError> {
        Ok(self.answered(self.store.run_query(query)?))
    }

    /// Completes the answer to a query.
    pub fn answered(&self, answer: Answer) -> Response {
        match answer {
            Answer::Range(mut response) => {
                self.complete(response.header.get_or_insert_default());
                Response::Range(response)
            }
            Answer::Txn(mut response) => {
                self.complete(response.header.get_or_insert_default());
                Response::ReadTxn(response)
            }
            Answer::Leases(mut response) => {
                self.complete(response.header.get_or_insert_default());
                Response::Leases(response)
            }
        }
    }

    fn complete(&self, header: &mut ResponseHeader) {
        *header = self.header_at(header.revision);
    }
}

impl ServiceState {
    /// Ends a reservation, when its change has been applied or has failed.
    pub fn release(&mut self, reservation: Reservation) {
        self.auth_bytes_proposed -= reservation.bytes;
    }
}

fn growth_by_txn(txn: &TxnRequest) -> Growth {
    let growth = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestPut(put)) => growth_by_put(put),
        Some(request_op::Request::RequestTxn(nested)) => growth_by_txn(nested),
        _ => Growth::None,
    };
    txn.success.iter().chain(&txn.failure).map(growth).sum()
}

/// Locks and elections consist of keys with a lease. A put that keeps its value copies one of any size.
fn growth_by_put(put: &PutRequest) -> Growth {
    match put.lease != 0 && !put.ignore_value {
        true => Growth::of_record(put.key.len() + put.value.len()),
        false => Growth::Data,
    }
}
