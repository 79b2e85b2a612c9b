//! `synod recover`: creates a cluster of one member from a surviving data directory, after the majority is
//! lost.

use crate::common::failure::{Done, Failure};
use crate::member::option_words;
use clap::Args;
use serde_json::json;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use synod_keyspaces::GroupId;
use synod_server::{Epoch, Index, MemberAddress, Omitted, Remains, RevisionBump};

pub const EXAMPLE: &str = "\
Use this command only if a majority of the members and their disks are
permanently lost. If they can come back, wait for them, which loses no data.

Stop the surviving members, and inspect each one. Nothing changes if you press
Enter at the prompt:
  synod recover n1.data --to n1-new.data

Recover the member with the highest epoch, and among those the one with the
highest entry:
  synod recover n1.data --to n1-new.data --yes

The old directory does not change. Never start it again: its former peers would
accept it as their member. See docs/how-to/disaster-recovery.md, and for one of
several groups docs/how-to/groups.md#recovering-a-group.";

/// Options of `synod recover`.
#[derive(Args, Debug)]
pub struct Recover {
    /// Data directory of a stopped member
    #[arg(value_name = "DIR")]
    pub from: PathBuf,
    /// New data directory
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// Keep only the log entries before this one, for example if applying it stops all members
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    pub until: Option<u64>,
    /// Do not wait for this other group, which must never run again; can be repeated
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(2..))]
    pub without_group: Vec<u64>,
    #[command(flatten)]
    pub revisions: Revisions,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Options for the revision of a recovered or restored cluster.
#[derive(Args, Debug)]
pub struct Revisions {
    /// Keep all revisions, versions and fencing tokens, and the history. Only for a planned migration: if
    /// the old cluster wrote anything later, clients see those numbers again
    #[arg(long, conflicts_with_all = ["bump_revision", "mark_compacted"])]
    pub keep_revisions: bool,
    /// Increase of revisions, versions and fencing tokens, so that none repeats. `clock` continues at the
    /// time in microseconds. A number is added, and must exceed the lost changes of each API [default: clock]
    #[arg(long, value_name = "clock|NUMBER")]
    pub bump_revision: Option<RevisionBump>,
    /// Accepted as in etcdutl. The history before a raised revision is always compacted
    #[arg(long)]
    pub mark_compacted: bool,
}

impl Revisions {
    /// Returns the increase of the revision, or `None` if it is kept.
    pub fn bump(&self) -> Option<RevisionBump> {
        (!self.keep_revisions).then(|| self.bump_revision.unwrap_or_default())
    }
}

pub fn run(options: &Recover) -> Done {
    let is_asked = std::io::stdin().is_terminal() && !options.json;
    if !options.yes && !is_asked {
        return Err(Failure::Usage(
            "Standard input is not a terminal, so you cannot confirm. Add --yes to recover without asking."
                .to_owned(),
        ));
    }
    let omitted = Omitted {
        entries_from: options.until.map(Index),
        groups: options.without_group.iter().copied().map(GroupId).collect(),
    };
    let bump = options.revisions.bump();
    let mut found = None;
    let done = synod_server::recover_without(&options.from, &options.to, bump, &omitted, |remains| {
        if !options.json {
            println!("{}", describe(remains, options.until));
        }
        let name = found.insert(remains.clone()).cluster.as_str();
        options.yes || confirmed(name)
    });
    let done = done.map_err(|error| Failure::Storage(error.to_string()))?;
    let remains = found.expect("nothing is done without asking");
    if !done {
        return Err(Failure::No("Nothing was changed.".to_owned()));
    }
    let member = MemberAddress {
        name: remains.member.clone(),
        peers: remains.peers.clone(),
        clients: remains.clients.clone(),
    };
    let command = start_command(&options.to, &member, &remains.cluster, &remains.protocol);
    if options.json {
        let Remains { cluster, member, last, committed, revision, losses, incomplete, .. } = &remains;
        println!(
            "{}",
            json!({"cluster": cluster, "member": member, "epoch": last.1.0, "last": last.0.0, "committed": committed.0,
                "revision": revision, "losses": losses, "incomplete": incomplete,
                "one-of-groups": remains.is_one_of_groups, "command": command})
        );
        return Ok(());
    }
    println!(
        "\n{} is now a cluster of one member, with revision {} of the store. Start it:\n  {command}\n\
         Then add the other members, each with an empty data directory: see `synod member add --help`.",
        remains.cluster, remains.revision
    );
    Ok(())
}

fn describe(remains: &Remains, until: Option<u64>) -> String {
    let Remains { cluster, member, last: (last, Epoch(epoch)), committed, losses, .. } = remains;
    let mut text =
        format!("{member} of the cluster {cluster} has the log up to entry {last}, of epoch {epoch}.\n");
    if let Some(until) = until {
        text += &format!("Entry {until} and all later ones are dropped, even if they were acknowledged.\n");
    }
    for loss in losses {
        text += &format!("A part of its log is lost: {loss}\n");
    }
    if last > committed {
        text += &format!(
            "Entries {} to {last} may never have been acknowledged. They are kept.\n",
            committed.next()
        );
    }
    for line in &remains.incomplete {
        text += &format!("{line}\n");
    }
    if remains.is_one_of_groups {
        text += "It belongs to one of several groups. Its start fences the group's old members for good, \
                 and it serves once all other groups have responded. `synod group recovery` at this member \
                 then lists what may be lost or half applied.\n";
    }
    text += "Make sure that all other members are stopped: a majority that is only cut off keeps accepting \
             writes, and those are lost.\n\
             Open transactions with databases, services or other clusters keep their locks until you decide \
             them: see `synod group recovery` after the start.\n";
    text += "Any unfinished sagas are paused, because more of their steps may have run: see `synod saga list \
             --state stuck` after the start.\n";
    text + "Writes that only other members acknowledged after that are lost for good."
}

/// Asks the user at the terminal to type the cluster's name.
fn confirmed(cluster: &str) -> bool {
    print!("To recover, type the name of the cluster ({cluster}): ");
    let mut answer = String::new();
    let heard = std::io::stdin().read_line(&mut answer);
    heard.is_ok() && answer.trim() == cluster
}

/// Returns the command that starts the only member of a new cluster.
pub fn start_command(data_dir: &Path, member: &MemberAddress, cluster: &str, protocol: &str) -> String {
    let MemberAddress { name, peers, clients } = member;
    let clients = clients.as_ref().map_or(String::new(), |clients| format!(",{clients}"));
    let member = format!("{name}={peers}{clients}");
    let to = data_dir.display().to_string();
    let mut pairs = vec![("name", name.as_str()), ("data-dir", &to)];
    let others = [("cluster", cluster, "synod"), ("protocol", protocol, "raft")];
    pairs.extend(
        others.iter().filter(|(_, value, default)| value != default).map(|(name, value, _)| (*name, *value)),
    );
    pairs.push(("member", &member));
    let options: Vec<String> = pairs.into_iter().map(|(name, value)| option_words(name, value)).collect();
    format!("synod serve {}", options.join(" "))
}
