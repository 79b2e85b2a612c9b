//! Identities of a connection, and its admission by the cluster's users.
//!
//! Credentials follow the handshake, so an unknown client has a session for a short time. It can only log in.
//! After each change of users or roles, a connection is checked again before it receives anything more.
//!
//! A digest is a fast hash of a password, so it is *withheld* from the log until an ACL needs it: until a
//! write puts it into one, or is denied by one that names it. That write is then proposed again.

use super::{Access, Client, Login, Output, Turn};
use crate::acl::{Caller, WITHHELD, digest_id};
use crate::limits::Limit;
use crate::protocol::{Acl, ErrorCode, Id, Request};
use crate::sasl;
use crate::tree::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use sha1::{Digest, Sha1};
use std::mem;
use std::task::Poll;

/// Maximum size of a credential, in bytes. A larger one fails.
const CREDENTIAL_BYTES_MAX: usize = 1_024;

pub(super) const SASL_FAILED: &str =
    "a SASL login has failed. It needs DIGEST-MD5, and a password from `synod user passwd --sasl`";

#[derive(Debug)]
pub(super) struct Admission {
    pub(super) caller: Caller,
    /// The digests of `caller` that no ACL has needed yet.
    withheld: Vec<Id>,
    access: Access,
    check: Check,
    /// Digests of the logins that the host knows.
    logins: Vec<Id>,
    sasl: Sasl,
}

/// Progress of the only SASL login that a connection may attempt.
#[derive(Debug)]
enum Sasl {
    Unused {
        nonce: String,
    },
    Challenged {
        nonce: String,
    },
    Proved {
        confirmation: Bytes,
    },
    /// Every token fails.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    None,
    Running,
    /// The result at this revision of the users.
    Done(Access, Option<u64>),
    /// The connection has lost rights.
    Revoked,
}

impl Admission {
    pub(super) fn new(client: &Client) -> Admission {
        let mut ids = vec![Id::new("ip", &client.address.ip().to_canonical().to_string())];
        ids.extend(client.certificate.iter().map(|subject| Id::new("x509", subject)));
        let caller = Caller { ids, is_super: false };
        // The client chooses nothing of it, so a recorded login cannot be replayed.
        let nonce =
            STANDARD.encode(Sha1::new().chain_update("nonce").chain_update(client.password).finalize());
        Admission {
            caller,
            withheld: Vec::new(),
            sasl: Sasl::Unused { nonce },
            access: Access::Denied,
            check: Check::None,
            logins: Vec::new(),
        }
    }

    pub(super) fn is_denied(&self) -> bool {
        self.access == Access::Denied
    }

    /// True if a denial may be wrong, because the log lacks one of the connection's digests.
    pub(super) fn withholds_digests(&self) -> bool {
        !self.withheld.is_empty() && !self.caller.is_super
    }

    /// Stops withholding the digests if a request puts them into an ACL.
    pub(super) fn disclose_for(&mut self, request: &Request) {
        if grants_to_caller(request) {
            self.withheld.clear();
        }
    }

    /// Returns the identities for a command with this many requests.
    pub(super) fn disclosed(&self, requests: usize) -> Caller {
        let mut ids =
            Vec::from_iter(self.caller.ids.iter().filter(|id| !self.withheld.contains(id)).cloned());
        if requests > 1 && self.withholds_digests() {
            ids.push(Id::new(WITHHELD, ""));
        }
        Caller { ids, is_super: self.caller.is_super }
    }

    /// Stops withholding the digests that an ACL names. Returns true if there was one.
    pub(super) fn disclose(&mut self, named: &[Id]) -> bool {
        self.withheld.extract_if(.., |id| named.contains(id)).count() > 0
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.check == Check::Revoked
    }

    /// True if the connection was checked against these users.
    pub(super) fn is_current(&self, users_revision: Option<u64>) -> bool {
        matches!(self.check, Check::Done(_, checked) if checked == users_revision)
    }

    pub(super) fn on_verified(&mut self, access: Access, users_revision: Option<u64>) {
        self.check = Check::Done(access, users_revision);
    }

    /// Begins a check if the users have changed, and adopts its result.
    pub(super) fn follow(&mut self, turn: &mut Turn<'_>) {
        let verified = match self.check {
            Check::Running | Check::Revoked => return,
            Check::Done(access, checked) if checked == turn.users_revision && checked.is_some() => access,
            _ if turn.users_revision.is_none() => Access::User,
            _ if self.logins.is_empty() && !self.has("x509") && !self.has("sasl") => Access::Denied,
            _ => return self.verify(None, turn),
        };
        let access = if turn.config.allows_anonymous { verified.max(Access::User) } else { verified };
        if access < self.access {
            self.check = Check::Revoked;
        } else {
            (self.access, self.check) = (access, Check::Done(access, turn.users_revision));
            self.caller.is_super |= access == Access::Super;
        }
    }

    /// Adds a credential. As in ZooKeeper, a wrong password succeeds, but matches no ACL and no user.
    pub(super) fn add(
        &mut self,
        scheme: &str,
        credential: &[u8],
        turn: &mut Turn<'_>,
    ) -> Result<(), Failure> {
        let has_room = self.caller.ids.len() + self.logins.len() < turn.config.credentials_max;
        match scheme {
            "digest" | "synod" if !has_room => return Err(Limit::Credentials.into()),
            "digest" | "synod" if credential.len() > CREDENTIAL_BYTES_MAX => {
                return Err(Limit::CredentialSize.into());
            }
            "digest" | "synod" => {}
            "x509" if self.has("x509") => return Ok(()),
            "ip" => return Ok(()),
            _ => return Err(ErrorCode::AUTH_FAILED.into()),
        }
        let id = digest_id(credential);
        if scheme == "digest" && !self.caller.ids.contains(&id) {
            self.caller.is_super |= turn.config.super_user.as_ref() == Some(&id);
            self.caller.ids.push(id.clone());
            self.withheld.push(id.clone());
        }
        // A verification is slow, so an admitted client must ask for it.
        if turn.users_revision.is_some()
            && (scheme == "synod" || self.is_denied())
            && !self.logins.contains(&id)
        {
            let text = String::from_utf8_lossy(credential);
            let (user, password) = text.split_once(':').unwrap_or_default();
            self.logins.push(id);
            self.verify(Some(Login::Password { user: user.to_owned(), password: password.to_owned() }), turn);
        }
        Ok(())
    }

    /// Returns the reply to a token, or `None` if the login has failed. While the host verifies a proof, the
    /// request is pending, and runs again afterwards.
    pub(super) fn continue_sasl(&mut self, token: &[u8], turn: &mut Turn<'_>) -> Poll<Option<Bytes>> {
        match mem::replace(&mut self.sasl, Sasl::Ended) {
            // The protocol does not name the mechanism, but Kerberos begins with a ticket.
            Sasl::Unused { nonce } if token.is_empty() => {
                let challenge = sasl::challenge(&nonce);
                self.sasl = Sasl::Challenged { nonce };
                Poll::Ready(Some(challenge))
            }
            Sasl::Challenged { nonce } => {
                let Some(proof) = sasl::Proof::parse(token, &nonce) else { return Poll::Ready(None) };
                self.verify(Some(Login::Sasl(Box::new(proof))), turn);
                Poll::Pending
            }
            Sasl::Proved { confirmation } => Poll::Ready(Some(confirmation)),
            Sasl::Unused { .. } | Sasl::Ended => Poll::Ready(None),
        }
    }

    pub(super) fn on_proved(&mut self, user: &str, confirmation: Bytes) {
        self.caller.ids.push(Id::new("sasl", user));
        self.sasl = Sasl::Proved { confirmation };
    }

    fn verify(&mut self, login: Option<Login>, turn: &mut Turn<'_>) {
        self.check = Check::Running;
        turn.out.push(Output::Verify(login));
    }

    fn has(&self, scheme: &str) -> bool {
        self.caller.ids.iter().any(|id| id.scheme == scheme)
    }
}

/// True if a request has an ACL with the scheme `auth`, which stands for all identities of its caller.
fn grants_to_caller(request: &Request) -> bool {
    let has_auth = |acl: &[Acl]| acl.iter().any(|entry| entry.id.scheme == "auth");
    match request {
        Request::Create(create) => has_auth(&create.acl),
        Request::SetAcl { acl, .. } => has_auth(acl),
        Request::Multi(operations) => operations.iter().any(grants_to_caller),
        _ => false,
    }
}
