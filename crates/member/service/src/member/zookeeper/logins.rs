//! The cluster's users on ZooKeeper's connections.

use super::connection::connection;
use crate::member::admission::audit_entry;
use crate::member::logins::{Identification, Refresh};
use crate::member::{AuditResult, Context, Notice, Rejection};
use std::collections::VecDeque;
use std::task::{Poll, ready};
use synod_auth::{Auth, AuthError, Login, Password, Proof, Route, Verified};
use synod_zookeeper::sasl;
use synod_zookeeper::service::{self, Access};

pub(super) const ROUTE: Route = Route { name: "ZooKeeper login", access: synod_auth::Access::User };

/// The role that admits a user. It needs no permissions, because the ACLs of the nodes decide.
const ROLE: &str = "zookeeper";

/// The certificate and the passwords of a connection. The service limits their number.
#[derive(Default)]
pub(super) struct Logins {
    verified: Vec<Login>,
    attempts: VecDeque<Attempt>,
    is_verifying: bool,
    /// The login that has given the connection its `sasl` identity.
    sasl: Option<Login>,
}

#[derive(Default)]
struct Attempt {
    /// `None` for the certificate and for SASL, which are verified already.
    proof: Option<Proof>,
    login: Login,
    identification: Identification,
    refresh: Option<Refresh>,
}

impl Logins {
    /// Begins to check all logins against the current users, including an additional one.
    pub(super) fn verify(&mut self, cx: &mut Context<'_>, login: Option<service::Login>) {
        self.is_verifying = true;
        if self.verified.is_empty() && cx.caller().certificate.is_some() {
            self.attempts.push_back(Attempt { login: cx.login().clone(), ..Attempt::default() });
        }
        match login {
            Some(service::Login::Password { user, password }) => {
                let proof = Proof::Password { user, password: Password(password) };
                self.attempts.push_back(Attempt { proof: Some(proof), ..Attempt::default() });
            }
            Some(service::Login::Sasl(proof)) => self.verify_sasl(cx, &proof),
            None => {}
        }
    }

    /// The handshake was a command, so this member knows every password that was set before it.
    fn verify_sasl(&mut self, cx: &mut Context<'_>, proof: &sasl::Proof) {
        let valid = cx.state().users().credentials(&proof.user, cx.wall_time());
        let matched = valid.filter_map(|it| Some((proof.verify(&it.sasl_secret?)?, it.revision))).next();
        let Some((confirmation, revision)) = matched else {
            let claim = Proof::Password { user: proof.user.clone(), password: Password(String::new()) };
            let result = AuditResult::Refused(AuthError::AuthFailed.to_string());
            return cx.notify(Notice::Audit(audit_entry(
                cx,
                ROUTE.name,
                &Login::Password(None),
                Some(&claim),
                result,
            )));
        };

        let login = Login::Password(Some(Verified { user: proof.user.clone(), revision, stamp: None }));
        cx.charge_to(&proof.user);
        self.sasl = Some(login.clone());
        self.attempts.push_back(Attempt { login, ..Attempt::default() });
        connection(cx).on_proved(&proof.user, confirmation);
    }

    /// Returns the latest login that names a user, for the audit log.
    pub(super) fn user(&self) -> &Login {
        self.verified.iter().rfind(|login| login.name().is_some()).unwrap_or(&Login::Anonymous)
    }

    pub(super) fn is_verifying(&self) -> bool {
        self.is_verifying
    }

    /// Returns the highest access of all logins. Fails if too many passwords are waiting.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Access, Rejection>> {
        while let Some(attempt) = self.attempts.front_mut() {
            ready!(attempt.poll(cx))?;
            self.verified.extend(self.attempts.pop_front().map(|attempt| attempt.login));
        }
        self.is_verifying = false;

        // Another login may still admit the connection, but it must not keep this identity.
        if let Some(login) = &self.sasl
            && login.user(cx.state().users()).is_err()
        {
            connection(cx).close("the client has lost its access, because its SASL login has ended");
        }
        let granted = self.verified.iter().filter_map(|login| access_of(cx.state().users(), login).ok());
        Poll::Ready(Ok(granted.max().unwrap_or(Access::Denied)))
    }
}

impl Attempt {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
        if self.refresh.is_none() {
            if let Some(proof) = &self.proof {
                ready!(self.identification.poll(cx, proof, &mut self.login))?;
            }
            // Another member may have granted the role meanwhile.
            if access_of(cx.state().users(), &self.login).is_err_and(|error| error.is_denial()) {
                self.refresh = Some(Refresh::best_effort(cx));
            }
        }
        if let Some(refresh) = &mut self.refresh {
            ready!(refresh.poll(cx))?;
        }

        if let Err(error) = access_of(cx.state().users(), &self.login) {
            let result = AuditResult::Refused(error.to_string());
            cx.notify(Notice::Audit(audit_entry(cx, ROUTE.name, &self.login, self.proof.as_ref(), result)));
        }
        Poll::Ready(Ok(()))
    }
}

/// Checks that a user may use ZooKeeper's API.
pub(super) fn check_role(users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
    let has_role =
        user.and_then(|name| users.user(name)).is_some_and(|user| user.roles.iter().any(|role| role == ROLE));
    if has_role { Ok(()) } else { users.check_admin(user) }
}

fn access_of(users: &Auth, login: &Login) -> Result<Access, AuthError> {
    let user = login.user(users)?;
    check_role(users, user)?;
    Ok(if users.check_admin(user).is_ok() { Access::Super } else { Access::User })
}
