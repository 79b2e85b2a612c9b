//! Requests to the store from tasks of this member. Responses have complete headers.

use super::api::{admit, header, limits};
use super::auth::{self, Credentials};
use super::calls::{STOPPED, failure};
use super::{AskError, Machine, Member, long_reads};
use std::rc::Rc;
use synod_etcd::auth::Auth;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse};
use synod_etcd::{Command, Refusal, Response, kv, validate_range};
use synod_replica::{Outcome, Request};
use synod_service::{Answer, Query, Response as Applied};

/// Check of a permission of a user.
pub(crate) type Permission<'a> = &'a dyn Fn(&Auth, Option<&str>) -> Result<(), Refusal>;

/// The client of a request that runs in a task. Its requests to the store are made as the request's user.
#[derive(Clone)]
pub(crate) struct Client {
    pub member: Rc<Member>,
    pub credentials: Credentials,
}

impl Client {
    /// True if this member knows that permissions are checked.
    pub(crate) fn is_restricted(&self) -> bool {
        auth::checked(&self.member).is_some()
    }

    /// Checks a permission with the users and roles that this member knows.
    ///
    /// # Errors
    /// The refusal for the client.
    pub(crate) fn check(&self, permission: Permission<'_>) -> Result<(), Refusal> {
        let user = self.credentials.user(&self.member)?;
        let state = self.member.state();
        permission(state.store().auth(), user.as_deref())
    }

    /// Checks a permission. If it is missing, another member may have granted it meanwhile.
    pub(super) async fn permit(&self, permission: Permission<'_>) -> Result<(), Refusal> {
        match self.check(permission) {
            Err(refusal) if auth::is_denial(&refusal) => {
                auth::up_to_date(&self.member).await?;
                self.check(permission)
            }
            checked => checked,
        }
    }

    /// Verifies the credentials, and checks a permission. Needs no quorum: without one, the last known users
    /// and roles decide. Ignores the credentials while authentication is disabled.
    ///
    /// # Errors
    /// The refusal for the client.
    pub(crate) async fn permit_locally(&self, permission: Permission<'_>) -> Result<(), Refusal> {
        if !self.is_restricted() {
            return Ok(());
        }
        self.credentials.verify(&self.member).await?;
        match self.check(permission) {
            Err(refusal) if auth::is_denial(&refusal) => {
                auth::try_to_catch_up(&self.member).await;
                self.check(permission)
            }
            checked => checked,
        }
    }

    /// Executes a linearizable read that needs a permission.
    async fn read<T>(
        &self,
        permission: Permission<'_>,
        reading: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        self.permit(permission).await?;
        let response = reading.await?;
        // This member may have lagged behind before the read.
        self.check(permission)?;
        Ok(response)
    }
}

/// Proposes a command, and waits until this member has applied it. Tries again if users or roles have changed
/// meanwhile.
pub(super) async fn command(client: &Client, command: &Command) -> Result<Response, Refusal> {
    let member = &*client.member;
    loop {
        client.permit(&|auth, user| auth.check_command(user, command)).await?;
        admit(member, command)?;
        let entry = auth::stamped(member, &client.credentials, command, command.encode())?;
        match ask(member, Request::Command(entry)).await? {
            Outcome::Applied { response: Applied::Store(response), .. } => match response {
                Ok(mut response) => {
                    complete(member, response.header_mut());
                    return Ok(response);
                }
                Err(refusal) if refusal == Refusal::AUTH_CHANGED => {}
                Err(refusal) => return Err(refusal),
            },
            _ => unreachable!("a command of the store is answered in kind"),
        }
    }
}

/// Executes a transaction.
pub(super) async fn txn(client: &Client, txn: TxnRequest) -> Result<TxnResponse, Refusal> {
    match command(client, &Command::Txn(txn)).await? {
        Response::Txn(response) => Ok(response),
        other => unreachable!("a transaction is answered in kind: {other:?}"),
    }
}

/// Executes a read-only transaction, linearizably. The header has only the revision.
pub(super) async fn read_txn(client: &Client, txn: TxnRequest) -> Result<TxnResponse, Refusal> {
    let reading = read(&client.member, kv::Query::Txn(txn.clone()));
    match client.read(&|auth, user| auth.check_txn(user, &txn), reading).await? {
        kv::Answer::Txn(response) => Ok(response),
        other => unreachable!("a transaction is answered in kind: {other:?}"),
    }
}

/// Reads keys, linearizably.
pub(super) async fn range(client: &Client, request: RangeRequest) -> Result<RangeResponse, Refusal> {
    let (key, range_end) = (request.key.clone(), request.range_end.clone());
    let reading = permitted_range(&client.member, request);
    client.read(&|auth, user| auth.check_read(user, &key, &range_end), reading).await
}

async fn permitted_range(member: &Member, request: RangeRequest) -> Result<RangeResponse, Refusal> {
    validate_range(&request, &limits(member))?;
    if long_reads::is_long(&request) {
        return long_reads::range(member, request).await;
    }
    match read(member, kv::Query::Range(request)).await? {
        kv::Answer::Range(mut response) => {
            complete(member, response.header.get_or_insert_default());
            Ok(response)
        }
        other => unreachable!("a range is answered in kind: {other:?}"),
    }
}

/// Answers a query of the store, linearizably. Does not check permissions. Headers are incomplete.
pub(super) async fn read(member: &Member, query: kv::Query) -> Result<kv::Answer, Refusal> {
    match ask(member, Request::Read(Query::Store(query))).await? {
        Outcome::Answered { answer: Answer::Store(answer), .. } => answer,
        _ => unreachable!("a query of the store is answered in kind"),
    }
}

/// Sends a request to the node, and converts its error.
pub(super) async fn ask(member: &Member, request: Request<Query>) -> Result<Outcome<Machine>, Refusal> {
    member.request(request).await.map_err(|error| match error {
        AskError::Replica(error) => failure(error),
        AskError::Stopped => STOPPED,
    })
}

fn complete(member: &Member, response: &mut ResponseHeader) {
    *response = ResponseHeader { revision: response.revision, ..header(member) };
}
