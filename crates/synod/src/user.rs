//! `synod user`: users, their passwords and their roles.

use crate::auth::{call, change, print_names, report};
use crate::common::arguments::{Cluster, PasswordSource};
use crate::common::failure::{Done, Failure};
use bytes::Bytes;
use clap::{Args, Subcommand};
use std::time::Duration;
use synod_etcd::auth::ROOT;
use synod_etcd::proto::authpb::UserAddOptions;
use synod_etcd::proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
};
use synod_zookeeper::sasl;

pub const EXAMPLE: &str = "\
Examples:
  echo change-me > ann.password
  synod user create ann --password-file ann.password
  # A user for clients whose certificate has the common name `admin`
  synod user create admin --no-password --role root
  synod user list
  synod user show admin
  synod user delete admin
  synod user delete ann

Administrators have the role `root`, and `synod role` creates other roles.
Permissions are enforced only after `synod auth enable`.";

/// Subcommands of `synod user`.
#[derive(Subcommand, Debug)]
pub enum UserCommand {
    /// Create a user
    Create(UserCreate),
    /// List the users
    List(Cluster),
    /// Show a user's roles
    Show(Named),
    /// Change your own password or, as an administrator, that of any user
    Passwd(UserPasswd),
    /// Grant a role to a user
    GrantRole(UserRole),
    /// Revoke a role from a user
    RevokeRole(UserRole),
    /// Delete a user
    Delete(Named),
}

/// Options of a command about one user or role.
#[derive(Args, Debug)]
pub struct Named {
    /// Name of the user or role
    pub name: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod user create`.
#[derive(Args, Debug)]
pub struct UserCreate {
    #[command(flatten)]
    pub who: Passwd,
    /// Allow only mTLS logins, with a certificate whose common name is NAME
    #[arg(long, conflicts_with_all = ["password_env", "password_file", "sasl"])]
    pub no_password: bool,
    /// Role to grant; can be repeated
    #[arg(long = "role", value_name = "ROLE")]
    pub roles: Vec<String>,
}

/// Options of `synod user passwd`.
#[derive(Args, Debug)]
pub struct UserPasswd {
    #[command(flatten)]
    pub who: Passwd,
    /// Keep the old password and its logins valid for this time, such as 24h [default: they end at once]
    #[arg(long, value_name = "DURATION", value_parser = synod_server::parse_duration)]
    pub keep_old: Option<Duration>,
}

/// Options of the commands that set a password.
#[derive(Args, Debug)]
pub struct Passwd {
    /// Name of the user
    pub name: String,
    #[command(flatten)]
    pub password: PasswordSource,
    /// Also accept this password for ZooKeeper's SASL DIGEST-MD5. This stores a weak hash, so use a long
    /// random password
    #[arg(long)]
    pub sasl: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod user grant-role` and `synod user revoke-role`.
#[derive(Args, Debug)]
pub struct UserRole {
    /// Name of the user
    pub name: String,
    /// Name of the role
    pub role: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &UserCommand) -> Done {
    match command {
        UserCommand::Create(options) => create(options)?,
        UserCommand::List(cluster) => {
            let list: AuthUserListResponse = call(cluster, "UserList", &AuthUserListRequest {})?;
            print_names(cluster, "users", &list.users);
        }
        UserCommand::Show(Named { name, cluster }) => {
            let user = look_up(cluster, name)?;
            print_names(cluster, "roles", &user.roles);
            if user.has_sasl {
                eprintln!("{name} can log in with SASL.");
            }
        }
        UserCommand::Passwd(options) => change_password(options)?,
        UserCommand::GrantRole(UserRole { name, role, cluster }) => {
            grant_role(cluster, name, role)?;
            report(cluster, &format!("Granted role {role} to user {name}."));
        }
        UserCommand::RevokeRole(UserRole { name, role, cluster }) => {
            change(
                cluster,
                "UserRevokeRole",
                &AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() },
            )?;
            report(cluster, &format!("Revoked role {role} from user {name}."));
        }
        UserCommand::Delete(Named { name, cluster }) => {
            change(cluster, "UserDelete", &AuthUserDeleteRequest { name: name.clone() })?;
            report(cluster, &format!("Deleted user {name}."));
        }
    }
    Ok(())
}

fn create(
    UserCreate { who: Passwd { name, password, sasl, cluster }, no_password, roles }: &UserCreate,
) -> Done {
    if name.contains(':') {
        return Err(Failure::Usage("A name with `:` cannot be used in a login. Choose another one.".into()));
    }
    let password = if *no_password { String::new() } else { required(password)? };
    // A mistyped role must not leave a user without it behind.
    for role in roles.iter().filter(|role| *role != ROOT) {
        call::<AuthRoleGetResponse>(cluster, "RoleGet", &AuthRoleGetRequest { role: role.clone() })?;
    }
    let sasl_secret = secret_if(*sasl, name, &password);
    let options = Some(UserAddOptions { no_password: *no_password });
    change(
        cluster,
        "UserAdd",
        &AuthUserAddRequest { name: name.clone(), password, options, sasl_secret, ..Default::default() },
    )?;
    roles.iter().try_for_each(|role| grant_role(cluster, name, role))?;
    report(cluster, &format!("Created user {name}."));
    Ok(())
}

fn change_password(
    UserPasswd { who: Passwd { name, password, sasl, cluster }, keep_old }: &UserPasswd,
) -> Done {
    let password = required(password)?;
    let loses_sasl = !sasl && look_up(cluster, name)?.has_sasl;
    let sasl_secret = secret_if(*sasl, name, &password);
    let keep_old_seconds = keep_old.map_or(0, |time| time.as_secs_f64().ceil() as u64);
    let request = AuthUserChangePasswordRequest {
        name: name.clone(),
        password,
        sasl_secret,
        keep_old_seconds,
        ..Default::default()
    };
    change(cluster, "UserChangePassword", &request)?;
    let old = match keep_old_seconds {
        0 => String::new(),
        seconds => format!(
            " The old one stays valid for {}.",
            humantime::format_duration(Duration::from_secs(seconds))
        ),
    };
    report(cluster, &format!("Changed the password of user {name}.{old}"));
    if loses_sasl {
        eprintln!(
            "Warning: {name} can no longer log in with SASL. To allow it, an administrator must repeat this \
             with --sasl."
        );
    }
    Ok(())
}

fn secret_if(has_sasl: bool, name: &str, password: &str) -> Bytes {
    if has_sasl { Bytes::copy_from_slice(&sasl::secret(name, password)) } else { Bytes::new() }
}

fn look_up(cluster: &Cluster, name: &str) -> Result<AuthUserGetResponse, Failure> {
    call(cluster, "UserGet", &AuthUserGetRequest { name: name.to_owned() })
}

fn grant_role(cluster: &Cluster, user: &str, role: &str) -> Done {
    change(
        cluster,
        "UserGrantRole",
        &AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() },
    )
}

fn required(source: &PasswordSource) -> Result<String, Failure> {
    let missing = || "The password is missing. Set --password-env or --password-file.".to_owned();
    let password = source.read().map_err(|error| Failure::Usage(error.to_string()))?;
    password.ok_or_else(missing).map_err(Failure::Usage)
}
