//! Clients with a right, a wrong or no password, while an administrator grants and revokes their role.
//! Half of the passwords are proved with SASL.
//!
//! - A member answers a read only if its own users allow that, so permissions are as new as the data.
//! - The log applies a write only if the users at that entry allow it.
//! - A client is not refused if its member's users have allowed it since it connected.

use super::ledger::Ledger;
use super::network::frames;
use super::{LOGIN_ACCEPTED, LOGIN_REFUSED, LOGIN_REVOKED, SASL_ACCEPTED, SASL_REFUSED, SESSION_ELECTIONS};
use crate::cluster::{Cluster, Output, etcd_call, root};
use crate::script::dice::pick;
use crate::workloads::MS;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use synod_auth::Auth;
use synod_etcd::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use synod_protocols::Rng;
use synod_service::member::{self, Caller, Message, Response, TaskId, zookeeper};
use synod_zookeeper::protocol::{
    ANY_VERSION, ConnectRequest, ErrorCode, ReplyHeader, Request, Response as Reply, opcode,
};
use synod_zookeeper::sasl;

const PROMISE: &str = "logins";
const USER: &str = "keeper";
const ROLE: &str = "zookeeper";
const PASSWORD: &str = "right";
const SASL_XID: i32 = i32::MAX;
/// Number of turns after which a client leaves.
const TURNS_MAX: u32 = 12;

pub(super) struct Logins {
    rng: Rng,
    connection: Option<Connection>,
    /// Xids of the writes that are not applied, each with true if its client has sent the right password.
    writes: BTreeMap<i32, bool>,
}

struct Connection {
    call: TaskId,
    has_password: bool,
    /// Revision of the member's users when the client connected.
    users: Option<u64>,
    has_session: bool,
    turns: u32,
    /// Password of the SASL login in progress. Like real clients, this one sends nothing else meanwhile.
    sasl: Option<&'static str>,
    /// True if the member knew the user when the client connected.
    had_user: bool,
    /// Xids of its reads.
    reads: BTreeSet<i32>,
}

impl Logins {
    pub(super) fn new(rng: Rng) -> Logins {
        Logins { rng, connection: None, writes: BTreeMap::new() }
    }

    pub(super) fn act(&mut self, cluster: &mut Cluster<'_>, ledger: &mut Ledger) {
        let Some(member) = cluster.any_member(0, &mut self.rng) else { return };
        if self.rng.chance(1, 6) {
            administer(cluster, member);
        }
        if let Some(old) = self.connection.take_if(|it| it.turns == TURNS_MAX) {
            cluster.cancel(old.call, 0);
        }
        let Some(connection) = &mut self.connection else { return self.connect(cluster, ledger, member) };

        connection.turns += 1;
        if connection.sasl.is_some() {
            return;
        }
        let xid = ledger.register(None);
        let request = if self.rng.chance(1, 2) {
            connection.reads.insert(xid);
            Request::Exists { path: "/".into(), watch: false }
        } else {
            self.writes.insert(xid, connection.has_password);
            Request::SetData { path: "/b".into(), data: None, version: ANY_VERSION }
        };
        let mut bytes = Vec::new();
        request.encode(xid, &mut bytes);
        cluster.send_message(connection.call, Message::Frames(frames(&bytes).collect()));
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        let Some(connection) = self.connection.as_mut().filter(|it| it.call == call) else { return };
        match output {
            Output::Part(Response::ZooKeeper(zookeeper::Response::Frames { bytes, .. })) => {
                let handshakes = usize::from(!std::mem::replace(&mut connection.has_session, true));
                for frame in frames(&bytes).skip(handshakes) {
                    let (header, body) = ReplyHeader::decode(frame).expect("a member has encoded it");
                    if connection.reads.remove(&header.xid) {
                        connection.check_read(cluster, member, header.error);
                    } else if header.xid == SASL_XID {
                        connection.on_sasl(cluster, member, body);
                    }
                }
                return;
            }
            Output::End(Ok(Response::ZooKeeper(zookeeper::Response::Closed(why))))
                if why.contains("lost its access") =>
            {
                cluster.run.reach(LOGIN_REVOKED)
            }
            _ => {}
        }
        self.connection = None;
    }

    /// Checks the writes that the latest command has applied.
    pub(super) fn check_writes(&mut self, cluster: &mut Cluster<'_>, ledger: &Ledger) {
        self.writes.retain(|xid, has_password| {
            let is_applied = ledger.written(*xid).is_some();
            if is_applied && cluster.logged_users().is_some_and(|users| !allows(users, *has_password)) {
                cluster.violation(PROMISE, format!("write {xid} was applied without a valid login"));
            }
            !is_applied
        });
    }

    fn connect(&mut self, cluster: &mut Cluster<'_>, ledger: &mut Ledger, member: u8) {
        let call = cluster.call(
            member,
            Caller::default(),
            member::Request::ZooKeeper(zookeeper::Request::Connect { subject: None }),
        );
        let timeout_ms = (SESSION_ELECTIONS.0 * cluster.run.script.election.0 / MS) as i32;
        let mut bytes = Vec::new();
        ConnectRequest { timeout_ms, ..ConnectRequest::default() }.encode(&mut bytes);
        let password =
            pick(&mut self.rng, &[None, Some("wrong"), Some(PASSWORD), Some(PASSWORD), Some(PASSWORD)]);
        let sasl = password.filter(|_| self.rng.chance(1, 2));
        if sasl.is_some() {
            Request::Sasl { token: Bytes::new() }.encode(SASL_XID, &mut bytes);
        } else if let Some(password) = password {
            let scheme = pick(&mut self.rng, &["digest", "synod"]).to_owned();
            Request::Auth { scheme, credential: format!("{USER}:{password}").into() }
                .encode(ledger.register(None), &mut bytes);
        }
        cluster.send_message(call, Message::Frames(frames(&bytes).collect()));
        self.connection = Some(Connection {
            call,
            has_password: password == Some(PASSWORD),
            users: users_of(cluster, member).checked(),
            has_session: false,
            turns: 0,
            sasl,
            had_user: users_of(cluster, member).user(USER).is_some(),
            reads: BTreeSet::new(),
        });
    }
}

impl Connection {
    fn on_sasl(&mut self, cluster: &mut Cluster<'_>, member: u8, body: Bytes) {
        let n = member + 1;
        let (Some(password), Ok(Reply::Sasl(token))) = (self.sasl, Reply::decode(opcode::SASL, body)) else {
            return cluster.violation(PROMISE, format!("n{n} sent an invalid reply to SASL"));
        };
        match token.map(|token| sasl::respond(&token, USER, password, self.call.0)) {
            Some(Some(token)) => {
                let mut bytes = Vec::new();
                Request::Sasl { token }.encode(SASL_XID, &mut bytes);
                cluster.send_message(self.call, Message::Frames(frames(&bytes).collect()));
            }
            Some(None) if self.has_password => {
                self.sasl = None;
                cluster.run.reach(SASL_ACCEPTED);
            }
            Some(None) => cluster.violation(PROMISE, format!("n{n} accepted a wrong password with SASL")),
            None if self.has_password && self.had_user => {
                cluster.violation(PROMISE, format!("n{n} refused the right password with SASL"));
            }
            None => cluster.run.reach(SASL_REFUSED),
        }
    }

    fn check_read(&self, cluster: &mut Cluster<'_>, member: u8, error: ErrorCode) {
        let users = users_of(cluster, member);
        let n = member + 1;
        match (error == ErrorCode::NO_AUTH, allows(users, self.has_password)) {
            (false, false) => {
                cluster.violation(PROMISE, format!("n{n} answered a read without a valid login"))
            }
            (true, true) if users.checked() == self.users => {
                cluster.violation(PROMISE, format!("n{n} refused a valid login"))
            }
            (true, _) => cluster.run.reach(LOGIN_REFUSED),
            (false, true) if users.is_enabled() => cluster.run.reach(LOGIN_ACCEPTED),
            (false, true) => {}
        }
    }
}

/// Creates the role and the user, and then grants and revokes the role in turn.
fn administer(cluster: &mut Cluster<'_>, member: u8) {
    let users = users_of(cluster, member);
    let name = USER.to_owned();
    let role = ROLE.to_owned();
    let request = if users.role(ROLE).is_none() {
        etcd_call("/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: role })
    } else if users.user(USER).is_none() {
        etcd_call(
            "/etcdserverpb.Auth/UserAdd",
            &AuthUserAddRequest {
                name,
                password: PASSWORD.into(),
                sasl_secret: sasl::secret(USER, PASSWORD).to_vec().into(),
                ..Default::default()
            },
        )
    } else if has_role(users) {
        etcd_call("/etcdserverpb.Auth/UserRevokeRole", &AuthUserRevokeRoleRequest { name, role })
    } else {
        etcd_call("/etcdserverpb.Auth/UserGrantRole", &AuthUserGrantRoleRequest { user: name, role })
    };
    cluster.call(member, root(), member::Request::Etcd(request));
}

fn users_of<'c>(cluster: &'c Cluster<'_>, member: u8) -> &'c Auth {
    cluster.node(member).replica().expect("it runs").machine().users()
}

fn allows(users: &Auth, has_password: bool) -> bool {
    !users.is_enabled() || has_password && has_role(users)
}

fn has_role(users: &Auth) -> bool {
    users.user(USER).is_some_and(|user| user.roles.iter().any(|role| role == ROLE))
}
