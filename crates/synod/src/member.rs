//! `synod member`: lists and changes the members of a cluster.

use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError};
use crate::common::http::{authority, is_secure};
use crate::table;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, StatusRequest, StatusResponse,
};
use synod_replica::identity::shell_word;

pub const EXAMPLE: &str = "\
Examples:
  synod member list
  # Add a member with its addresses, and print the command that starts it
  synod member add 127.0.0.1:2680 --client-address 127.0.0.1:2679
  # Make it a voter, if it was added with --learner
  synod member promote n4
  # Replace n3 after its disk was lost
  synod member replace n3
  synod member remove n4

The cluster refuses a change that would leave too few reachable voters. Without
--force, it also refuses if causal or eventual keyspaces may lose data, as they
may with any member that is down. After the loss of a disk, a machine or the
quorum, see docs/how-to/members.md.";

/// Pause before retrying a change that was not made.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Pause before retrying a change whose outcome is unknown.
const SETTLE_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of attempts while the outcome of a change is unknown.
const TRIES_MAX: usize = 5;

/// Subcommands of `synod member`.
#[derive(Subcommand, Debug)]
pub enum MemberCommand {
    /// List the members
    List(Cluster),
    /// Add a member, and print the command that starts it
    Add(MemberAdd),
    /// Replace a member whose disk or machine is lost, and print the command that starts its successor
    Replace(MemberRemoval),
    /// Remove a member. It shuts down, and its data directory cannot be reused
    Remove {
        #[command(flatten)]
        options: MemberRemoval,
        /// Succeed if there is no such member, so that a script can be retried
        #[arg(long)]
        if_exists: bool,
    },
    /// Promote a learner that has caught up to a voter
    Promote(MemberName),
}

/// Options of `synod member add`.
#[derive(Args, Debug)]
pub struct MemberAdd {
    /// Peer address of the new member
    #[arg(value_name = "HOST:PORT")]
    pub peers: String,
    /// Name of the member [default: n and the next number]
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Client address of the new member
    #[arg(long, value_name = "HOST:PORT")]
    pub client_address: Option<String>,
    /// Keep the member a learner until `synod member promote`. By default, it votes once it has caught up
    #[arg(long)]
    pub learner: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Member to change.
#[derive(Args, Debug)]
pub struct MemberName {
    /// Name or id of the member, as in `synod member list`
    pub name: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Member to remove or replace.
#[derive(Args, Debug)]
pub struct MemberRemoval {
    /// Name or id of the member, as in `synod member list`
    pub name: String,
    /// Proceed even if this may lose the last copy of data in causal or eventual keyspaces
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &MemberCommand) -> Done {
    match command {
        MemberCommand::List(cluster) => list(cluster),
        MemberCommand::Add(options) => add(options),
        MemberCommand::Replace(options) => replace(options),
        MemberCommand::Remove { options, if_exists } => remove(options, *if_exists),
        MemberCommand::Promote(options) => promote(options),
    }
}

fn list(cluster: &Cluster) -> Done {
    print_members(cluster, &listed(cluster)?, None);
    Ok(())
}

fn add(options: &MemberAdd) -> Done {
    let present = listed(&options.cluster)?;
    let next = present.iter().map(|member| member.id).max().unwrap_or_default() + 1;
    let name = options.name.clone().unwrap_or_else(|| format!("n{next}"));
    let new = New {
        name,
        peers: options.peers.clone(),
        clients: options.client_address.clone(),
        learner: options.learner,
        replaces: false,
    };
    let added = add_one(&options.cluster, &new)?;
    print_added(&options.cluster, &new, &added, "added")
}

fn replace(options: &MemberRemoval) -> Done {
    let cluster = &options.cluster;
    let present = listed(cluster)?;
    if present.len() == 1 {
        return Err(Failure::No(format!(
            "{} is the only member, so its successor could not get the data from another one. Add another \
             member first, or see `synod recover --help`.",
            options.name
        )));
    }
    let old = pick(present, &options.name)?;
    let address = |urls: &[String]| urls.first().map(|url| authority(url).to_owned());
    let Some(peers) = address(&old.peer_urls) else {
        return Err(Failure::No(format!("{} has no address. Add a new member instead.", options.name)));
    };
    let known = Some(old.known_clients.clone()).filter(|clients| !clients.is_empty());
    let clients = address(&old.client_urls).or(known);
    // A member that has not started yet is listed as a learner, although it is going to vote.
    let learner = old.is_learner && !old.name.is_empty();
    let new = New { name: called(&old), peers, clients, learner, replaces: true };
    let added = replace_one(cluster, old.id, &new, options.force)?;
    print_added(cluster, &new, &added, "replaced")
}

/// Replaces the member `old`. The successor is added first, so nothing is lost until the old member is
/// removed, and an interrupted replacement can be retried.
pub fn replace_one(cluster: &Cluster, old: u64, new: &New, force: bool) -> Result<Added, Failure> {
    let mut added = add_one(cluster, new)?;
    for id in replaced(old, &new.name, &added) {
        added.members = remove_one(cluster, id, force).map_err(|failure| {
            let _ = remove_one(cluster, added.id, false);
            failure.with(&format!("{} was not replaced. Run the same command again.", new.name))
        })?;
    }
    Ok(added)
}

/// Returns the ids of the members that the added one replaces. These are the old member and unused successors
/// with its name. An interrupted run may have left one, or a repeated request may have added one.
fn replaced(old: u64, name: &str, added: &Added) -> Vec<u64> {
    let others = added.members.iter().filter(|member| member.id != added.id);
    others.filter(|member| member.id == old || member.known_as == name).map(|member| member.id).collect()
}

/// A member to add.
pub struct New {
    pub name: String,
    pub peers: String,
    pub clients: Option<String>,
    pub learner: bool,
    /// True if it replaces the members with this name, which are removed afterwards.
    pub replaces: bool,
}

/// A member that was added, but has not started yet.
pub struct Added {
    id: u64,
    pub token: String,
    members: Vec<Member>,
}

/// Adds a member, and creates the token that admits it.
pub fn add_one(cluster: &Cluster, new: &New) -> Result<Added, Failure> {
    let (token, digest) = synod_server::new_token().map_err(|error| {
        Failure::Stopped(format!("The operating system gives no random numbers: {error}."))
    })?;
    let request = MemberAddRequest {
        peer_urls: vec![format!("http://{}", new.peers)],
        is_learner: new.learner,
        name: new.name.clone(),
        client_address: new.clients.clone().unwrap_or_default(),
        token_digest: digest.to_vec().into(),
        replaces: new.replaces,
    };
    let before = listed(cluster)?.iter().map(|member| member.id).max().unwrap_or_default();
    let add = || ask(cluster, "/etcdserverpb.Cluster/MemberAdd", &request);
    let is_new =
        |member: &&Member| member.id > before && member.known_as == new.name && member.name.is_empty();
    let members = settle(
        cluster,
        add,
        |answer: MemberAddResponse| answer.members,
        |now| now.iter().any(|m| is_new(&m)),
    )?;
    let id = members.iter().filter(is_new).map(|member| member.id).max().unwrap_or_default();
    Ok(Added { id, token, members })
}

/// Prints the command that starts a new member.
fn print_added(cluster: &Cluster, new: &New, added: &Added, verb: &'static str) -> Done {
    let Added { id, token, members } = added;
    let status: StatusResponse =
        change(cluster, "/etcdserverpb.Maintenance/Status", &StatusRequest::default())?;
    let command = command(new, *id, token, members, &status);
    if cluster.json {
        let mut output = json!({"id": id, "token": token, "command": command, "members": rows(members)});
        output[verb] = new.name.as_str().into();
        println!("{output}");
        return Ok(());
    }
    println!("{} member {} (id {id}).", capitalized(verb), new.name);
    print_table(members);
    println!(
        "\nStart it on its machine, with an empty data directory. The token admits one directory. Keep it \
         secret until then:\n  {command}\nIt {}.",
        match new.learner {
            true => "receives the log, and votes after `synod member promote`",
            false => "votes as soon as it has caught up",
        }
    );
    if members.iter().flat_map(|member| &member.peer_urls).any(|url| is_secure(url)) {
        println!("The members use TLS: start it with a certificate for peers, or with --peer-secret-file.");
    }
    if members.iter().flat_map(|member| &member.client_urls).any(|url| is_secure(url)) {
        println!("The clients use TLS: add the same options for them, or it refuses to start.");
    }
    Ok(())
}

/// Formats an option and its value for a shell.
pub fn option_words(name: &str, value: &str) -> String {
    // After a space, a value that begins with a dash would be read as another option.
    let between = if value.starts_with('-') { "=" } else { " " };
    format!("--{name}{between}{}", shell_word(value))
}

/// Returns the command that starts a new member.
fn command(new: &New, id: u64, token: &str, members: &[Member], status: &StatusResponse) -> String {
    let addresses = |peers: &str, clients: Option<&str>| match clients {
        Some(clients) => format!("{peers},{clients}"),
        None => peers.to_owned(),
    };
    let mut words = vec!["synod".to_owned(), "serve".to_owned()];
    let mut option = |name: &str, value: String| words.push(option_words(name, &value));
    option("name", new.name.clone());
    // The id keeps the directory apart from that of the member that is replaced.
    option("data-dir", format!("{}-{id}.data", new.name.replace('/', "_")));
    option("token", token.to_owned());
    for (name, value, default) in
        [("cluster", &status.cluster, "synod"), ("protocol", &status.protocol, "raft")]
    {
        if value != default {
            option(name, value.clone());
        }
    }
    let bare = |url: &String| authority(url).to_owned();
    for member in members.iter().filter(|member| member.id != id && !member.name.is_empty()) {
        if let Some(peers) = member.peer_urls.first() {
            let clients = member.client_urls.first().map(bare);
            option("member", format!("{}={}", member.name, addresses(&bare(peers), clients.as_deref())));
        }
    }
    option("join", format!("{}={}", new.name, addresses(&new.peers, new.clients.as_deref())));
    words.join(" ")
}

fn remove(options: &MemberRemoval, if_exists: bool) -> Done {
    if if_exists && pick(listed(&options.cluster)?, &options.name).is_err() {
        return list(&options.cluster);
    }
    let id = find(&options.cluster, &options.name)?.id;
    let members = remove_one(&options.cluster, id, options.force)?;
    print_members(&options.cluster, &members, Some(("removed", &options.name)));
    Ok(())
}

fn remove_one(cluster: &Cluster, id: u64, force: bool) -> Result<Vec<Member>, Failure> {
    let remove = || ask(cluster, "/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id, force });
    let is_gone = |now: &[Member]| now.iter().all(|member| member.id != id);
    settle(cluster, remove, |answer: MemberRemoveResponse| answer.members, is_gone)
}

fn promote(options: &MemberName) -> Done {
    let id = find(&options.cluster, &options.name)?.id;
    let promote =
        || ask(&options.cluster, "/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id });
    let votes = |now: &[Member]| now.iter().any(|member| member.id == id && !member.is_learner);
    let members = settle(&options.cluster, promote, |answer: MemberPromoteResponse| answer.members, votes)?;
    print_members(&options.cluster, &members, Some(("promoted", &options.name)));
    Ok(())
}

/// Returns the current members, which needs a quorum.
pub fn listed(cluster: &Cluster) -> Result<Vec<Member>, Failure> {
    let answer: MemberListResponse =
        change(cluster, "/etcdserverpb.Cluster/MemberList", &MemberListRequest { linearizable: true })?;
    Ok(answer.members)
}

/// Returns the member with this name or id.
pub fn find(cluster: &Cluster, name: &str) -> Result<Member, Failure> {
    let members = listed(cluster)?;
    // A replacement that was interrupted leaves several members with this name.
    let ids: Vec<String> =
        members.iter().filter(|member| member.known_as == name).map(|member| member.id.to_string()).collect();
    if ids.len() > 1 && !name.is_empty() {
        return Err(Failure::No(format!(
            "Several members have the name {name}. Give the id of one of them, {}: see `synod member list`.",
            ids.join(" or ")
        )));
    }
    pick(members, name)
}

fn pick(members: Vec<Member>, name: &str) -> Result<Member, Failure> {
    let names: Vec<String> = members.iter().map(called).collect();
    let named = members.iter().position(|member| !name.is_empty() && member.known_as == name);
    let found = named.or_else(|| members.iter().position(|member| member.id.to_string() == name));
    found.and_then(|at| members.into_iter().nth(at)).ok_or_else(|| {
        Failure::No(format!(
            "member not found: no member has the name or id {name:?}. The members are {}.",
            names.join(", ")
        ))
    })
}

/// Returns a member's name, or its id if it has no name.
fn called(member: &Member) -> String {
    match member.known_as.as_str() {
        "" => member.id.to_string(),
        name => name.to_owned(),
    }
}

fn rows(members: &[Member]) -> Vec<Value> {
    let row = |member: &Member| {
        json!({
            "name": called(member),
            "id": member.id,
            "role": if member.is_learner { "learner" } else { "voter" },
            "peers": member.peer_urls,
            "clients": member.client_urls,
            "started": !member.name.is_empty(),
        })
    };
    members.iter().map(row).collect()
}

fn print_members(cluster: &Cluster, members: &[Member], done: Option<(&str, &str)>) {
    if cluster.json {
        let mut output = json!({"members": rows(members)});
        if let Some((verb, name)) = done {
            output[verb] = name.into();
        }
        println!("{output}");
        return;
    }
    if let Some((verb, name)) = done {
        println!("{} member {name}.", capitalized(verb));
    }
    print_table(members);
}

fn capitalized(verb: &str) -> String {
    verb[..1].to_uppercase() + &verb[1..]
}

fn print_table(members: &[Member]) {
    let text = |urls: &[String]| urls.iter().map(|url| authority(url)).collect::<Vec<_>>().join(", ");
    let rows = members.iter().map(|member| {
        let role = if member.is_learner { "learner" } else { "voter" };
        let clients =
            if member.name.is_empty() { "not started".to_owned() } else { text(&member.client_urls) };
        [member.id.to_string(), called(member), role.to_owned(), text(&member.peer_urls), clients]
    });
    table::print(["id", "name", "role", "peers", "clients"], rows);
}

/// Outcome of a request without a successful answer.
enum Unanswered {
    /// The cluster may have carried out the change. A leader that steps down does not answer its pending
    /// requests.
    Unknown(String),
    /// The change was not carried out.
    Failed(Failure),
}

impl From<Unanswered> for Failure {
    fn from(unanswered: Unanswered) -> Failure {
        match unanswered {
            Unanswered::Failed(failure) => failure,
            Unanswered::Unknown(text) => {
                Failure::Unreachable(format!("{text} `synod member list` shows the members."))
            }
        }
    }
}

/// Changes the members. While the outcome is unknown, checks the list of members and repeats the change.
/// Repeating is harmless: ids are never reused, and no name is given twice. The exception is a replacement,
/// which may add two successors. [`replace`] removes the unused one.
fn settle<Answer>(
    cluster: &Cluster,
    change: impl Fn() -> Result<Answer, Unanswered>,
    members: impl Fn(Answer) -> Vec<Member>,
    is_done: impl Fn(&[Member]) -> bool,
) -> Result<Vec<Member>, Failure> {
    let mut unknown = None;
    for _ in 0..TRIES_MAX {
        match change() {
            Ok(answer) => return Ok(members(answer)),
            Err(Unanswered::Failed(failure)) if unknown.is_none() => return Err(failure),
            Err(Unanswered::Failed(_)) => {}
            Err(why) => unknown = Some(why),
        }
        let now = listed(cluster)?;
        if is_done(&now) {
            return Ok(now);
        }
        // Another leader may still be completing the change.
        std::thread::sleep(SETTLE_PAUSE);
    }
    Err(unknown.expect("other failures end it").into())
}

pub fn change<Request: prost::Message, Answer: prost::Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &Request,
) -> Result<Answer, Failure> {
    Ok(ask(cluster, method, request)?)
}

/// Tries one member after the other. Retries a request that was certainly not carried out, until the timeout.
/// Does not retry one that may have been carried out.
fn ask<Request: prost::Message, Answer: prost::Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &Request,
) -> Result<Answer, Unanswered> {
    let begun = Instant::now();
    loop {
        let failure = match grpc::call_from(cluster, method, request) {
            Ok(answer) => return Ok(answer),
            Err(error @ CallError::Unknown(_)) => return Err(Unanswered::Unknown(error.to_string())),
            Err(error) => Failure::from(error),
        };
        let is_final = matches!(failure, Failure::No(_));
        if is_final || begun.elapsed() + RETRY_AFTER > cluster.timeout {
            return Err(Unanswered::Failed(failure));
        }
        std::thread::sleep(RETRY_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        let peer_urls = vec![format!("http://h{id}:1")];
        Member { id, name: name.into(), known_as: name.into(), peer_urls, ..Member::default() }
    }

    #[test]
    fn members_are_found_by_name_and_then_by_id() {
        let members = || vec![member(1, "berlin"), member(2, "1"), member(4, "")];
        let id = |name: &str| pick(members(), name).ok().map(|member| member.id);
        assert_eq!([id("berlin"), id("1"), id("2"), id("4")], [Some(1), Some(2), Some(2), Some(4)]);
        for name in ["", "n1", "0"] {
            assert_eq!(id(name), None, "{name}");
        }
    }

    #[test]
    fn a_replacement_also_removes_the_unused_successor_of_a_repeated_request() {
        let successor = |id| Member { name: String::new(), ..member(id, "n3") };
        let members = vec![member(1, "n1"), member(2, "3"), member(3, "n3"), successor(4), successor(5)];
        let added = Added { id: 5, token: String::new(), members };
        assert_eq!(replaced(3, "n3", &added), [3, 4]);
    }

    #[test]
    fn the_command_that_starts_a_new_member_can_be_pasted() {
        let new = New {
            name: "north sea".into(),
            peers: "h9:1".into(),
            clients: Some("h9:2".into()),
            learner: false,
            replaces: false,
        };
        let status = StatusResponse { cluster: "it's".into(), protocol: "raft".into(), ..Default::default() };
        let members = [member(1, "n1"), member(5, ""), member(9, "")];
        assert_eq!(
            command(&new, 9, "ab12", &members, &status),
            r"synod serve --name 'north sea' --data-dir 'north sea-9.data' --token ab12 ".to_owned()
                + r"--cluster 'it'\''s' --member n1=h1:1 --join 'north sea=h9:1,h9:2'"
        );
    }
}
