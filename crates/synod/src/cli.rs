//! The command line. Options and code of each command are in the module of the same name.

#[cfg(test)]
mod conventions;
#[cfg(all(test, feature = "tools"))]
mod reference;

use crate::{
    agent, auth, cert, delete, etcd, get, group, health, import, keyspace, lock, manual, member, move_leader,
    participant, put, range, recover, role, saga, serve, snapshot, space, status, top, txn, undo, upgrade,
    user, verify, watch,
};
use clap::builder::StyledStr;
use clap::{CommandFactory, Parser, Subcommand};
use std::fmt::Write;

/// Headings of `synod --help`, each with its commands.
const GROUPS: &[(&str, &[&str])] = &[
    #[cfg(feature = "tools")]
    ("Try and learn", &["demo", "lab", "flp"]),
    ("Keys and coordination", &["put", "get", "delete", "undo", "watch", "lock", "keyspace"]),
    ("Transactions and sagas", &["txn", "saga", "participant"]),
    (
        "Run a cluster",
        &[
            "serve",
            "etcd",
            "agent",
            "status",
            "top",
            "health",
            "member",
            "move-leader",
            "space",
            "snapshot",
            "upgrade",
            "import",
            "verify",
            "recover",
        ],
    ),
    ("Sharding (experimental)", &["group", "range"]),
    ("Security", &["cert", "auth", "user", "role"]),
    #[cfg(feature = "tools")]
    ("Test and measure", &["sim", "prove", "shrink", "check", "test", "bench"]),
    ("Shell", &["completions", "man"]),
];

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the answer is no: a violation was found, a key does not exist, or a
     request was refused
  2  the command line, a configuration or a script is invalid, or an address
     is in use
  3  the cluster could not be reached, or did not respond in time
  4  a data directory cannot be used: foreign, damaged, locked or failing
  5  a member stopped because of an error, such as a failing disk

`synod check`, `synod prove` and `synod test` have their own exit codes: see
their help.";

/// Consensus and consistency that you can watch, run and prove.
#[cfg_attr(feature = "tools", doc = "")]
#[cfg_attr(
    feature = "tools",
    doc = "Without a command, `synod demo` runs: a cluster of three processes, and the laboratory page."
)]
#[derive(Parser, Debug)]
#[command(name = "synod", version, after_help = EXIT_CODES)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// Commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    #[cfg(feature = "tools")]
    #[command(flatten)]
    Tool(Box<crate::tools::Tool>),
    /// Run one member of a cluster
    #[command(after_help = serve::EXAMPLE)]
    Serve(Box<serve::Serve>),
    /// Run one member with etcd's flags, variables or configuration file
    #[command(after_help = etcd::EXAMPLE)]
    Etcd(etcd::Etcd),
    /// Run a Consul agent on an application's machine
    #[command(after_help = agent::EXAMPLE)]
    Agent(agent::Agent),
    /// Create a CA, and TLS certificates for members and clients
    #[command(after_help = cert::EXAMPLE)]
    Cert(cert::Cert),
    /// Write a key
    #[command(after_help = put::EXAMPLE)]
    Put(put::Put),
    /// Read a key, or all keys with a prefix
    #[command(after_help = get::EXAMPLE)]
    Get(get::Get),
    /// Delete a key, or all keys with a prefix
    #[command(after_help = delete::EXAMPLE)]
    Delete(delete::Delete),
    /// Bring back deleted keys or nodes, and keep all later writes
    #[command(after_help = undo::EXAMPLE)]
    Undo(undo::Undo),
    /// Watch a key, or all keys with a prefix, for changes
    #[command(after_help = watch::EXAMPLE)]
    Watch(watch::Watch),
    /// Run a command while holding a lock or leading an election, or inspect locks
    #[command(subcommand, after_help = lock::EXAMPLE)]
    Lock(lock::LockCommand),
    /// Create and delete keyspaces, each with its own consistency level
    #[command(subcommand, after_help = keyspace::EXAMPLE)]
    Keyspace(keyspace::KeyspaceCommand),
    /// Show the state of each member and diagnose problems
    #[command(after_help = status::EXAMPLE)]
    Status(status::Status),
    /// Show the busiest clients and keys, and recent slow requests
    #[command(after_help = top::EXAMPLE)]
    Top(top::Top),
    /// Check liveness or readiness, for example in a container
    #[command(after_help = health::EXAMPLE)]
    Health(health::Health),
    /// List, add, replace, remove and promote members
    #[command(subcommand, after_help = member::EXAMPLE)]
    Member(member::MemberCommand),
    /// Add and remove groups, which shard the linearizable keyspaces
    #[command(subcommand, after_help = group::EXAMPLE)]
    Group(group::GroupCommand),
    /// List, split, merge and move the ranges of linearizable keyspaces
    #[command(subcommand, after_help = range::EXAMPLE)]
    Range(range::RangeCommand),
    /// Create and delete users, and grant them roles
    #[command(subcommand, after_help = user::EXAMPLE)]
    User(user::UserCommand),
    /// Create and delete roles, and grant them permissions (RBAC)
    #[command(subcommand, after_help = role::EXAMPLE)]
    Role(role::RoleCommand),
    /// Enable or disable authentication
    #[command(subcommand, after_help = auth::EXAMPLE)]
    Auth(auth::AuthCommand),
    /// Recover from the permanent loss of a quorum, using one surviving member
    #[command(after_help = recover::EXAMPLE)]
    Recover(recover::Recover),
    /// Save, check and restore backups
    #[command(subcommand, after_help = snapshot::EXAMPLE)]
    Snapshot(snapshot::SnapshotCommand),
    /// Finalize a rolling upgrade
    #[command(subcommand, after_help = upgrade::EXAMPLE)]
    Upgrade(upgrade::UpgradeCommand),
    /// Import the data of a ZooKeeper ensemble
    #[command(subcommand, after_help = import::EXAMPLE)]
    Import(import::ImportCommand),
    /// Check a running cluster or a data directory for corruption
    #[command(after_help = verify::EXAMPLE)]
    Verify(verify::Verify),
    /// Transfer leadership to another member
    #[command(after_help = move_leader::EXAMPLE)]
    MoveLeader(move_leader::MoveLeader),
    /// Compact history, prune orders, defragment members and disarm space alarms
    #[command(subcommand, after_help = space::EXAMPLE)]
    Space(space::SpaceCommand),
    /// Run, inspect and resolve transactions across keyspaces and databases
    #[command(subcommand, after_help = txn::EXAMPLE)]
    Txn(txn::TxnCommand),
    /// Run sagas: long transactions whose steps can be compensated
    #[command(subcommand, after_help = saga::EXAMPLE)]
    Saga(saga::SagaCommand),
    /// Add databases, remote clusters and HTTP services to transactions and sagas
    #[command(subcommand, after_help = participant::EXAMPLE)]
    Participant(participant::ParticipantCommand),
    /// Print a shell completion script
    #[command(after_help = manual::COMPLETIONS_EXAMPLE)]
    Completions(manual::Completions),
    /// Write the man pages
    #[command(after_help = manual::MAN_EXAMPLE)]
    Man(manual::Man),
}

/// Returns the definition of the command line, with the commands of its help under headings.
pub fn command() -> clap::Command {
    // The usage shows the command as optional if there is a default.
    let command = Cli::command().subcommand_required(!cfg!(feature = "tools"));
    let style = command.get_styles().get_header();
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    let width = command.get_subcommands().map(|found| found.get_name().len()).max().unwrap_or_default();
    for (heading, names) in GROUPS {
        // `clap` has one heading for all commands, so each group is rendered as a program of its own.
        let listed = names.iter().filter_map(|name| command.find_subcommand(name)).map(|found| {
            let about = found.get_about().cloned().unwrap_or_default();
            clap::Command::new(format!("{:width$}", found.get_name()).leak() as &str).about(about)
        });
        let mut group = clap::Command::new("synod")
            .subcommands(listed)
            .disable_help_subcommand(true)
            .help_template("{subcommands}");
        let _ = write!(template, "\n{style}{heading}:{style:#}\n{}", group.render_help().ansi());
    }
    let _ = write!(template, "\n{style}Options:{style:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}
