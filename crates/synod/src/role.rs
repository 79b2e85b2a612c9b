//! `synod role`: roles and their permissions.

use crate::auth::{call, change, print_names, report};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::out;
use crate::user::Named;
use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};
use synod_etcd::auth::ROOT;
use synod_etcd::prefix_end;
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::proto::authpb::{Permission, Scope};
use synod_etcd::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest,
};
use synod_keyspaces::processes::coordinator_of;
use synod_replica::ClusterId;

pub const EXAMPLE: &str = "\
Examples:
  synod role create teller
  synod role grant teller store --prefix config/ --read
  synod role grant teller keyspace bank1 --prefix accounts/ --read --write
  synod role grant teller transactions --write
  synod role grant teller participant ledger
  synod role show teller
  synod role revoke teller participant ledger
  synod role delete teller

Administration requires the role `root`. To grant a role to a user, run
`synod user grant-role`.";

/// Subcommands of `synod role`.
#[derive(Subcommand, Debug)]
pub enum RoleCommand {
    /// Create a role without permissions
    Create(Named),
    /// List the roles
    List(Cluster),
    /// Show a role's permissions
    Show(Named),
    /// Grant a permission to a role, replacing any that it has for the same keys
    Grant(Grant),
    /// Revoke a permission from a role
    Revoke(Subject),
    /// Delete a role and revoke it from all users
    Delete(Named),
}

/// Options of `synod role grant`.
#[derive(Args, Debug)]
pub struct Grant {
    #[command(flatten)]
    pub subject: Subject,
    /// Permit reading
    #[arg(long)]
    pub read: bool,
    /// Permit writing
    #[arg(long)]
    pub write: bool,
}

/// A role, and the subject of one of its permissions.
#[derive(Args, Debug)]
pub struct Subject {
    /// Name of the role
    pub role: String,
    /// Kind of resource that the permission covers
    #[arg(value_name = "SCOPE")]
    pub kind: Kind,
    /// Name of the keyspace, participant or step. For `consul-catalog`: `service` or `node`
    pub name: Option<String>,
    /// Cover only the keys or names with this prefix [default for a keyspace: all keys]
    #[arg(long, conflicts_with = "key")]
    pub prefix: Option<String>,
    /// Cover only this key or name
    #[arg(long = "only", value_name = "KEY")]
    pub key: Option<String>,
    /// Id of the remote cluster, for the scope `coordinator`. It is the field `cluster` in that cluster's
    /// `synod status --json`
    #[arg(long, value_name = "ID", value_parser = parse_cluster, conflicts_with_all = ["prefix", "key"])]
    pub for_cluster: Option<ClusterId>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Scope of a permission.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum Kind {
    /// Keys of the etcd store, with their watches, leases and locks
    Store,
    /// Keys of the keyspace NAME
    Keyspace,
    /// --write runs transactions; --read lists all open ones, with the keys that they lock
    Transactions,
    /// --write starts sagas, and controls those that the user sees; --read shows those of all users
    Sagas,
    /// Approve or refuse the steps of sagas that are called NAME
    Approval,
    /// Any work at the external participant NAME, in transactions and sagas
    Participant,
    /// The event streams of members, with the keys and values of all users
    Events,
    /// For another cluster: coordinate transactions at the keyspace NAME; needs --for-cluster
    Coordinator,
    /// For another cluster: get the member's certificate on connections to it
    MemberCertificate,
    /// Taking backups, which have all data and the hashes of all passwords
    Backups,
    /// Keys of Consul's API, with their locks
    ConsulKeys,
    /// Sessions of Consul's API: --write creates and ends the user's own; --read lists all
    ConsulSessions,
    /// Consul's services or nodes with the given names. Without names, --read shows all, and --write permits
    /// the service that has the user's name
    ConsulCatalog,
}

impl Kind {
    fn scope(self) -> Scope {
        match self {
            Kind::Store => Scope::Store,
            Kind::Keyspace => Scope::Keyspace,
            Kind::Transactions => Scope::Transactions,
            Kind::Sagas => Scope::Sagas,
            Kind::Approval => Scope::Approval,
            Kind::Participant => Scope::Participant,
            Kind::Events => Scope::Events,
            Kind::Coordinator => Scope::Coordinator,
            Kind::MemberCertificate => Scope::MemberCertificate,
            Kind::Backups => Scope::Backups,
            Kind::ConsulKeys => Scope::ConsulKeys,
            Kind::ConsulSessions => Scope::ConsulSessions,
            Kind::ConsulCatalog => Scope::ConsulCatalog,
        }
    }
}

pub fn run(command: &RoleCommand) -> Done {
    match command {
        RoleCommand::Create(Named { name, cluster }) => {
            change(cluster, "RoleAdd", &AuthRoleAddRequest { name: name.clone() })?;
            report(cluster, &format!("Created role {name}."));
        }
        RoleCommand::List(cluster) => {
            let list: AuthRoleListResponse = call(cluster, "RoleList", &AuthRoleListRequest {})?;
            print_names(cluster, "roles", &list.roles);
        }
        RoleCommand::Show(Named { name, cluster }) => show(cluster, name)?,
        RoleCommand::Grant(options) => grant(options)?,
        RoleCommand::Revoke(subject) => {
            let Permission { key, range_end, scope, name, .. } = permission(subject)?;
            let request =
                AuthRoleRevokePermissionRequest { role: subject.role.clone(), key, range_end, scope, name };
            change(&subject.cluster, "RoleRevokePermission", &request)?;
            report(&subject.cluster, &format!("Revoked the permission from role {}.", subject.role));
        }
        RoleCommand::Delete(Named { name, cluster }) => {
            change(cluster, "RoleDelete", &AuthRoleDeleteRequest { role: name.clone() })?;
            report(cluster, &format!("Deleted role {name}."));
        }
    }
    Ok(())
}

fn grant(Grant { subject, read, write }: &Grant) -> Done {
    let mut granted = permission(subject)?;
    let scope = granted.scope();
    granted.set_perm_type(match (scope.has_types(), read, write) {
        (true, true, false) => Type::Read,
        (true, false, true) => Type::Write,
        (true, true, true) | (false, false, false) => Type::Readwrite,
        (true, false, false) => return Err(Failure::Usage("Add --read, --write or both.".into())),
        (false, ..) => {
            let why = format!(
                "`{}` does not distinguish reading from writing. Omit --read and --write.",
                scope.word()
            );
            return Err(Failure::Usage(why));
        }
    });
    let text = format!("Granted `{}` to role {}.", described(&granted), subject.role);
    let request = AuthRoleGrantPermissionRequest { name: subject.role.clone(), perm: Some(granted) };
    change(&subject.cluster, "RoleGrantPermission", &request)?;
    report(&subject.cluster, &text);
    Ok(())
}

/// Returns the permission for a subject, without its type. The cluster validates it.
fn permission(Subject { kind, name, prefix, key, for_cluster, .. }: &Subject) -> Result<Permission, Failure> {
    let all = Bytes::from_static(b"\0");
    if matches!(kind, Kind::Coordinator) != for_cluster.is_some() {
        return Err(Failure::Usage("Use --for-cluster with `coordinator`, and with no other scope.".into()));
    }
    let coordinator = for_cluster.map(|cluster| format!("{:x}", coordinator_of(cluster).0));
    let (key, range_end) = match (kind, prefix.as_deref(), coordinator.as_ref().or(key.as_ref())) {
        (_, _, Some(key)) => (key.clone().into(), Bytes::new()),
        (Kind::Store | Kind::ConsulKeys, None, None) => {
            return Err(Failure::Usage(
                "Name the keys with --prefix or --only. `--prefix ''` means all.".into(),
            ));
        }
        // etcd has no empty key.
        (Kind::Store, Some(""), None) => (all.clone(), all),
        (Kind::Keyspace, None, None) => (Bytes::new(), all),
        (_, Some(prefix), None) => (prefix.to_owned().into(), prefix_end(prefix.as_bytes())),
        (_, None, None) => (Bytes::new(), Bytes::new()),
    };
    let scope = kind.scope().into();
    let name = name.clone().unwrap_or_default();
    Ok(Permission { key, range_end, scope, name, ..Permission::default() })
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    u64::from_str_radix(text, 16).map(ClusterId).map_err(|_| "use up to 16 hexadecimal digits".to_owned())
}

fn show(cluster: &Cluster, name: &str) -> Done {
    if name == ROOT {
        match cluster.json {
            true => println!("{}", json!({"administrator": true, "permissions": []})),
            false => println!("all permissions, and administration"),
        }
        return Ok(());
    }
    let role: AuthRoleGetResponse = call(cluster, "RoleGet", &AuthRoleGetRequest { role: name.to_owned() })?;
    let permissions = role.perm.iter().chain(&role.scoped_perm);
    match cluster.json {
        true => {
            let permissions: Vec<Value> = permissions.map(shown).collect();
            println!("{}", json!({"administrator": false, "permissions": permissions}));
        }
        false => permissions.for_each(|permission| println!("{}", out::inline(&described(permission)))),
    }
    Ok(())
}

/// Describes a permission with the arguments of `synod role grant`.
fn described(permission: &Permission) -> String {
    let Permission { key, range_end, name, .. } = permission;
    let scope = permission.scope();
    let keys = match &range_end[..] {
        _ if scope == Scope::Coordinator => format!("--for-cluster {}", key.escape_ascii()),
        [] if key.is_empty() && !scope.has_keys() => String::new(),
        [] => format!("--only '{}'", key.escape_ascii()),
        [0] if matches!(key[..], [] | [0]) => "--prefix ''".to_owned(),
        _ if *range_end == prefix_end(key) => format!("--prefix '{}'", key.escape_ascii()),
        // Only etcd's clients grant other ranges.
        end => format!("from '{}' to '{}'", key.escape_ascii(), end.escape_ascii()),
    };
    let access = match permission.perm_type() {
        _ if !scope.has_types() => "",
        Type::Read => "--read",
        Type::Write => "--write",
        Type::Readwrite => "--read --write",
    };
    let words = [scope.word(), name, &keys, access];
    words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

fn shown(permission: &Permission) -> Value {
    let text = |bytes: &Bytes| bytes.escape_ascii().to_string();
    json!({
        "scope": permission.scope().word(), "name": permission.name, "key": text(&permission.key),
        "range-end": text(&permission.range_end), "type": permission.perm_type().as_str_name().to_lowercase(),
    })
}
