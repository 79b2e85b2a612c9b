//! `synod keyspace`: creates, lists and drops keyspaces.

use crate::keys::{Level, api_name};
use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use synod_cli::api::{self, segment};
use synod_cli::arguments::Cluster;
use synod_cli::failure::Done;

pub const EXAMPLE: &str = "\
Examples:
  # Stored in the cluster's replicated log
  synod keyspace create accounts --model linearizable
  # Available on every member, even during a partition
  synod keyspace create feed --model causal
  synod keyspace list
  synod keyspace drop feed --force

The guarantees and costs of the four models: docs/consistency.md.";

/// Subcommands of `synod keyspace`.
#[derive(Subcommand, Debug)]
pub enum KeyspaceCommand {
    /// Create a keyspace; succeeds if it already exists with this model
    Create(KeyspaceCreate),
    /// List the keyspaces
    List(Cluster),
    /// Delete a keyspace
    Drop(KeyspaceDrop),
}

/// Options of `synod keyspace create`.
#[derive(Args, Debug)]
pub struct KeyspaceCreate {
    /// Name of the keyspace
    pub name: String,
    /// Consistency model, which cannot be changed later
    #[arg(long, value_enum)]
    pub model: Level,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod keyspace drop`.
#[derive(Args, Debug)]
pub struct KeyspaceDrop {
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
        KeyspaceCommand::Drop(options) => drop_keyspace(options),
    }
}

fn create(options: &KeyspaceCreate) -> Done {
    let path = format!("/v1/keyspaces/{}", segment(&options.name));
    let form = json!({"model": api_name(&options.model)});
    let answer = api::call(&options.cluster, Method::PUT, &path, Some(&form))?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("keyspace {}, {}", text(&answer["name"]), text(&answer["model"])),
    }
    Ok(())
}

fn list(cluster: &Cluster) -> Done {
    let answer = api::call(cluster, Method::GET, "/v1/keyspaces", None)?;
    if cluster.json {
        println!("{answer}");
        return Ok(());
    }
    let all = answer["keyspaces"].as_array().map(Vec::as_slice).unwrap_or_default();
    if all.is_empty() {
        println!("There are no keyspaces. `synod keyspace create` creates one.");
    }
    for one in all {
        println!("{:<24} {:<13} {}", text(&one["name"]), text(&one["model"]), one["id"]);
    }
    Ok(())
}

fn drop_keyspace(options: &KeyspaceDrop) -> Done {
    let force = if options.force { "?force=true" } else { "" };
    let path = format!("/v1/keyspaces/{}{force}", segment(&options.name));
    let answer = api::call(&options.cluster, Method::DELETE, &path, None)?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("dropped {}", text(&answer["name"])),
    }
    Ok(())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}
