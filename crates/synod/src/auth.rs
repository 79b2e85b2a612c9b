//! `synod auth`: turns the checking of permissions on and off.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc;
use crate::out;
use clap::Subcommand;
use prost::Message;
use serde_json::json;
use synod_etcd::proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthEnableResponse, AuthStatusRequest, AuthStatusResponse,
};

pub const EXAMPLE: &str = "\
Examples:
  echo change-me > root.password
  synod user create root --role root --password-file root.password
  synod auth enable
  export SYNOD_USER=root:$(cat root.password)
  synod auth status
  synod auth disable

Prefer SYNOD_USER to --user: other users of the machine see the command line.";

/// Subcommands of `synod auth`.
#[derive(Subcommand, Debug)]
pub enum AuthCommand {
    /// Enable authentication. First create the user `root` with the role `root`
    Enable(Cluster),
    /// Disable authentication, which gives every client full access. Users and roles are kept
    Disable(Cluster),
    /// Show whether authentication is enabled
    Status(Cluster),
}

pub fn run(command: &AuthCommand) -> Done {
    match command {
        AuthCommand::Enable(cluster) => {
            change(cluster, "AuthEnable", &AuthEnableRequest {})?;
            report(cluster, "Enabled authentication. Commands now need --user or SYNOD_USER.");
        }
        AuthCommand::Disable(cluster) => {
            change(cluster, "AuthDisable", &AuthDisableRequest {})?;
            report(cluster, "Disabled authentication. Every client can read and change everything.");
        }
        AuthCommand::Status(cluster) => {
            let status: AuthStatusResponse = call(cluster, "AuthStatus", &AuthStatusRequest {})?;
            match (cluster.json, status.enabled) {
                (true, _) => {
                    println!("{}", json!({"enabled": status.enabled, "revision": status.auth_revision}))
                }
                (false, true) => println!("enabled"),
                (false, false) => println!("disabled"),
            }
        }
    }
    Ok(())
}

/// Calls a method of etcd's Auth service.
pub fn call<Answer: Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &impl Message,
) -> Result<Answer, Failure> {
    Ok(grpc::call_from(cluster, &format!("/etcdserverpb.Auth/{method}"), request)?)
}

/// Same as [`call`], for a method whose response has only a header.
pub fn change(cluster: &Cluster, method: &str, request: &impl Message) -> Done {
    call::<AuthEnableResponse>(cluster, method, request).map(drop)
}

/// Prints the result of a change.
pub fn report(cluster: &Cluster, text: &str) {
    match cluster.json {
        true => println!("{}", json!({"ok": true})),
        false => println!("{}", out::inline(text)),
    }
}

/// Prints names, one on each line, or as the field `field` of a JSON object.
pub fn print_names(cluster: &Cluster, field: &str, names: &[String]) {
    match cluster.json {
        true => println!("{}", json!({field: names})),
        false => names.iter().for_each(|name| println!("{}", out::inline(name))),
    }
}
