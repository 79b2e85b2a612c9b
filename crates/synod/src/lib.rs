//! The command line of Synod.
//!
//! `cli` lists the commands. Options and code of each are in the module of the same name:
//! `synod member` is `member.rs`. The commands that a production server does not need are in
//! `tools`, and the parts that all commands share in [`common`]. The crate has no stable interface.

// In the private modules, `pub` marks the items that a module offers to others.
#![allow(unreachable_pub)]

#[macro_use]
mod out;
#[macro_use]
mod table;

mod agent;
mod auth;
mod cert;
mod cli;
pub mod common;
mod delete;
mod development_build;
mod etcd;
mod get;
mod group;
mod health;
mod holding;
mod import;
mod keys;
mod keyspace;
mod lock;
mod manual;
mod member;
mod move_leader;
mod ops;
mod participant;
mod put;
mod range;
mod recover;
#[cfg(test)]
mod reference;
mod role;
mod saga;
mod serve;
mod session_file;
mod snapshot;
mod space;
mod status;
#[cfg(feature = "tools")]
mod tools;
mod top;
mod txn;
mod undo;
mod upgrade;
mod user;
mod verify;
mod watch;

use crate::common::failure::Failure;
use clap::FromArgMatches;
use clap::error::ErrorKind;
use cli::{Cli, Command};
use std::process::ExitCode;

/// Runs the command in the arguments of this process, and returns its exit code.
pub fn run() -> ExitCode {
    let code = match parse() {
        Ok(parsed) => execute(parsed.command),
        Err(error) if error.use_stderr() => refuse(&error),
        Err(help) => help.exit(),
    };
    let Some(error) = out::failure() else { return code };
    let failed = report(Failure::Usage(format!("Cannot write to standard output: {error}.")));
    if code == ExitCode::SUCCESS { failed } else { code }
}

/// Prints an error of the command line, which quotes the arguments. Returns its exit code.
fn refuse(error: &clap::Error) -> ExitCode {
    eprint!("{}", error.render());
    #[cfg(feature = "tools")]
    if let Some(code) = tools::code_without_verdict() {
        return code;
    }
    report(Failure::Usage(String::new()))
}

fn execute(command: Command) -> ExitCode {
    let done = match command {
        #[cfg(feature = "tools")]
        Command::Tool(tool) => return tools::run(*tool).unwrap_or_else(report),
        Command::Serve(options) => serve::run(&options, &cli::command()),
        Command::Etcd(options) => etcd::run(&options, &cli::command()),
        Command::Agent(options) => agent::run(options),
        Command::Cert(options) => cert::run(&options),
        Command::Put(options) => put::run(&options),
        Command::Get(options) => get::run(&options),
        Command::Delete(options) => delete::run(&options),
        Command::Undo(options) => undo::run(&options),
        Command::Watch(options) => watch::run(&options),
        Command::Lock(command) => lock::run(&command),
        Command::Keyspace(command) => keyspace::run(&command),
        Command::Health(options) => health::run(&options),
        Command::Status(options) => status::run(&options),
        Command::Top(options) => top::run(&options),
        Command::Member(command) => member::run(&command),
        Command::Group(command) => group::run(&command),
        Command::Range(command) => range::run(&command),
        Command::User(command) => user::run(&command),
        Command::Role(command) => role::run(&command),
        Command::Auth(command) => auth::run(&command),
        Command::Txn(command) => txn::run(&command),
        Command::Saga(command) => saga::run(&command),
        Command::Participant(command) => participant::run(&command),
        Command::Recover(options) => recover::run(&options),
        Command::Snapshot(command) => snapshot::run(&command),
        Command::Upgrade(command) => upgrade::run(&command),
        Command::Import(command) => import::run(&command),
        Command::Verify(options) => verify::run(&options),
        Command::Space(command) => space::run(&command),
        Command::MoveLeader(options) => move_leader::run(&options),
        Command::Completions(options) => manual::completions(&options, cli::command()),
        Command::Man(options) => manual::man(&options, cli::command()),
    };
    done.map_or_else(report, |()| ExitCode::SUCCESS)
}

/// Prints a failure, and returns its exit code.
fn report(failure: Failure) -> ExitCode {
    if !failure.text().is_empty() {
        eprintln!("synod: {}", failure.text());
    }
    ExitCode::from(failure.code())
}

/// Parses the command line, and sets up TLS for the command's connections.
fn parse() -> Result<Cli, clap::Error> {
    let mut arguments = etcd::expand(std::env::args_os().collect());
    if cfg!(feature = "tools") && arguments.len() == 1 {
        arguments.push("demo".into());
    }
    let matches = cli::command().try_get_matches_from(arguments)?;
    crate::common::tls::configure(&matches)
        .map_err(|why| cli::command().error(ErrorKind::ValueValidation, why))?;
    Cli::from_arg_matches(&matches)
}
