//! The client of a request, and checks of its permissions outside the etcd service.

use super::auth::{self, Credentials};
use super::{Member, groups, integrity};
use crate::net::grpc::{Payload, Requests};
use bytes::Bytes;
use std::rc::Rc;
use synod_etcd::auth::Auth;
use synod_etcd::service::{Access, SMALL_MESSAGE_BYTES_MAX};
use synod_etcd::{Code, Refusal};

/// Check of a permission of a user.
pub(crate) type Permission<'a> = &'a dyn Fn(&Auth, Option<&str>) -> Result<(), synod_auth::AuthError>;

/// The client of a request, at this member.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) member: Rc<Member>,
    pub(crate) credentials: Credentials,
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
        if !integrity::knows_users(&self.member) {
            return Err(integrity::refusal(&self.member));
        }
        if groups::lacks_users(&self.member) {
            return Err(groups::stale_users());
        }
        let login = self.credentials.login(&self.member);
        let state = self.member.state();
        let auth = state.store().auth();
        Ok(permission(auth, login.user(auth)?)?)
    }

    /// Verifies the credentials, and checks a permission. Needs no quorum: without one, the last known users
    /// and roles decide. Ignores the credentials while authentication is disabled.
    ///
    /// # Errors
    /// The refusal for the client.
    pub(crate) async fn permit_locally(&self, permission: Permission<'_>) -> Result<(), Refusal> {
        if !self.is_restricted() && integrity::knows_users(&self.member) && !groups::lacks_users(&self.member)
        {
            return Ok(());
        }
        self.credentials.verify(&self.member).await?;
        match self.check(permission) {
            Err(refusal) if refusal.is_denial() => {
                auth::try_to_catch_up(&self.member).await;
                self.check(permission)
            }
            checked => checked,
        }
    }
}
