//! The cluster's users on the ports for ZooKeeper's clients.

use crate::host::{Audited, Client, Credentials, Member, basic_authorization};
use crate::net::Caller;
use http::HeaderValue;
use std::rc::Rc;

use synod_etcd::auth::Auth;
use synod_zookeeper::service::{Access, Login};

/// The role that admits a user. It needs no permissions: the ACLs of the nodes decide.
const ROLE: &str = "zookeeper";

/// The certificate and the passwords of a connection. The service limits their number.
pub(super) struct Proofs {
    member: Rc<Member>,
    caller: Caller,
    clients: Vec<Client>,
}

impl Proofs {
    pub(super) fn new(member: &Rc<Member>, caller: Caller) -> Proofs {
        Proofs { member: Rc::clone(member), caller, clients: Vec::new() }
    }

    /// Adds a login, and returns the highest access according to the current users. `None` if too many
    /// passwords are waiting.
    pub(super) async fn verify(&mut self, login: Option<Login>) -> Option<Access> {
        if self.clients.is_empty() && self.caller.common_name.is_some() {
            self.add(None).await?;
        }
        if let Some(Login { user, password }) = login {
            self.add(Some(&HeaderValue::from_str(&basic_authorization(&user, &password)).ok()?)).await?;
        }
        let access = |client: &Client| match (client.check(&Auth::check_admin), client.check(&check_role)) {
            (Ok(()), _) => Access::Super,
            (_, Ok(())) => Access::User,
            _ => Access::Denied,
        };
        Some(self.clients.iter().map(access).max().unwrap_or_default())
    }

    async fn add(&mut self, authorization: Option<&HeaderValue>) -> Option<()> {
        let credentials = Credentials::new(&self.caller, authorization);
        let client = Client { member: Rc::clone(&self.member), credentials };
        match client.permit_locally(&check_role).await {
            Err(refusal) if refusal.is_busy() => {
                self.caller.connection.note(&refusal);
                return None;
            }
            Err(refusal) => {
                Audited::begin(&client, "ZooKeeper login", false, String::new()).refuse(&refusal.message)
            }
            Ok(()) => {}
        }
        self.clients.push(client);
        Some(())
    }
}

fn check_role(auth: &Auth, user: Option<&str>) -> Result<(), synod_auth::AuthError> {
    let has_role =
        user.and_then(|name| auth.user(name)).is_some_and(|user| user.roles.iter().any(|role| role == ROLE));
    if has_role { Ok(()) } else { auth.check_admin(user) }
}
