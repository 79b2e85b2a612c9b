//! The options, connections, output and exit codes that all commands share. It is public for their tests.
//!
//! [`grpc`] calls etcd's API, and [`api`] calls Synod's own through the library `synod-client`.

#![allow(missing_docs, reason = "only the commands use these items, and they have clear names")]

pub mod api;
pub mod arguments;
pub mod delete;
pub mod failure;
pub mod grpc;
pub mod http;
pub mod kubernetes;
pub mod progress;
pub mod question;
pub mod running_demos;
pub mod runtime;
pub mod state_folder;
pub mod tls;
pub mod zookeeper;

/// Returns the error message of a request that may or may not have been carried out.
fn unknown_message(why: &str) -> String {
    format!(
        "The outcome is unknown ({why}). The request may still take effect, so repeat it only with the same \
         --order-id, or if running it twice does no harm."
    )
}

/// Returns the error message of a request that no member has carried out, from each endpoint and its error.
fn unreachable_message<'a>(tried: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    let tried: String = tried.map(|(endpoint, why)| format!("\n  {endpoint}: {why}")).collect();
    format!(
        "No member could serve the request, and nothing was changed:{tried}\n\
         If the cluster is running, `synod status` shows its problems. Otherwise `synod` starts a demo. \
         Set --endpoints or SYNOD_ENDPOINTS for another cluster."
    )
}
