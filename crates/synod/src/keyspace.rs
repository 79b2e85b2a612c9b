//! `synod keyspace`: creates, lists and deletes keyspaces.

use crate::common::api::{self, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::keys::{Level, api_name};
use crate::table;
use clap::{Args, Subcommand};
use http::Method;
use synod_api::keyspaces::{CreateKeyspace, Keyspace, KeyspaceList};

pub const EXAMPLE: &str = "\
Examples:
  # Stored in the cluster's replicated log
  synod keyspace create accounts --consistency linearizable
  # Available on every member, even during a partition
  synod keyspace create feed --consistency causal
  synod keyspace list
  synod keyspace delete feed --force

docs/reference/consistency.md compares the guarantees and costs of the levels.";

/// Subcommands of `synod keyspace`.
#[derive(Subcommand, Debug)]
pub enum KeyspaceCommand {
    /// Create a keyspace, unless it already exists with this consistency level
    Create(KeyspaceCreate),
    /// List the keyspaces
    List(Cluster),
    /// Delete a keyspace
    Delete(KeyspaceDelete),
}

/// Options of `synod keyspace create`.
#[derive(Args, Debug)]
pub struct KeyspaceCreate {
    /// Name of the keyspace
    pub name: String,
    /// Consistency level, which cannot be changed later
    #[arg(long, value_enum, value_name = "LEVEL")]
    pub consistency: Level,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod keyspace delete`.
#[derive(Args, Debug)]
pub struct KeyspaceDelete {
    /// Name of the keyspace
    pub name: String,
    /// Delete the keyspace even if it has keys
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &KeyspaceCommand) -> Done {
    match command {
        KeyspaceCommand::Create(options) => create(options),
        KeyspaceCommand::List(cluster) => list(cluster),
        KeyspaceCommand::Delete(options) => delete(options),
    }
}

fn create(options: &KeyspaceCreate) -> Done {
    let path = format!("/v1/keyspaces/{}", segment(&options.name));
    let form = CreateKeyspace { model: api_name(&options.consistency) };
    let answer: Keyspace = api::send(&options.cluster, Method::PUT, &path, &form)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Created keyspace {} ({}).", answer.name, answer.model),
    }
    Ok(())
}

fn list(cluster: &Cluster) -> Done {
    let answer: KeyspaceList = api::call(cluster, Method::GET, "/v1/keyspaces")?;
    if cluster.json {
        print_json(&answer);
        return Ok(());
    }
    table::print(
        ["name", "consistency", "id"],
        answer.keyspaces.into_iter().map(|one| [one.name, one.model.to_string(), one.id.to_string()]),
    );
    Ok(())
}

fn delete(options: &KeyspaceDelete) -> Done {
    let force = if options.force { "?force=true" } else { "" };
    let path = format!("/v1/keyspaces/{}{force}", segment(&options.name));
    let answer: Keyspace = api::call(&options.cluster, Method::DELETE, &path)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Deleted keyspace {}.", answer.name),
    }
    Ok(())
}
