//! Synod with three groups. Under load, two are added, ranges move, and the two are removed again.

use super::{Fault, Target, synod};
use crate::common::api::{self, Client, Error, Request, local_client};
use crate::tools::supervisor::group_secret;
use crate::tools::test::Test;
use crate::tools::test::cluster::{CALL_TIMEOUT, Cluster, Node, Problem, SETTLE_TIMEOUT};
use crate::tools::test::load::Effect;
use crate::tools::test::network::Peering;
use crate::tools::test::plan::TIME_DEFAULT;
use crate::tools::test::wait::{Boxed, eventually, retry_for};
use crate::tools::test::workload::{self, Workload};
use http::Method;
use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;
use synod_api::groups::{AddGroup, ChangeRange, GroupAdded, GroupState, Layout, RangeAction};
use synod_api::monitoring::{Faults, FaultsInjected};
use synod_protocols::rng::Rng;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

const GROUPS: usize = 3;

/// Declared clock error in microseconds.
const CLOCK_ERROR_US: u64 = 2_000;

/// Pause between two changes of the layout.
const CHANGE_EVERY: Duration = Duration::from_millis(200);

/// Part of the load's minimum duration after which the groups are removed.
const GROWN_PART: f64 = 0.7;

/// Duration of [`Fault::CutGroup`].
const CUT: Duration = Duration::from_secs(3);

/// # Errors
/// The binary is not installed, or the options do not suit this system.
pub fn target(options: &Test) -> Result<Rc<dyn Target>, String> {
    if options.nodes.is_some_and(|nodes| usize::from(nodes) % GROUPS != 0) {
        return Err("Three groups need 3, 6 or 9 nodes. Correct --nodes.".into());
    }
    // The duration of rounds is not known in advance.
    let grown = options.rounds.is_none().then(|| options.span.unwrap_or(TIME_DEFAULT).mul_f64(GROWN_PART));
    Ok(Rc::new(Groups {
        synod: synod::target(options)?,
        grown,
        shrunk: Rc::default(),
        operator: RefCell::default(),
        moves: Rc::default(),
    }))
}

struct Groups {
    synod: Rc<dyn Target>,
    operator: RefCell<Option<JoinHandle<()>>>,
    /// Number of moves that were seen to complete.
    moves: Rc<Cell<u64>>,
    /// Time after which the cluster shrinks.
    grown: Option<Duration>,
    /// Time from the beginning of the load until only one group was left.
    shrunk: Rc<Cell<Option<Duration>>>,
}

/// Returns the nodes of a node's group.
fn group_of(nodes: &[Node], node: usize) -> Range<usize> {
    let size = nodes.len() / GROUPS;
    node - node % size..node - node % size + size
}

/// Returns the file with the secret of the further groups, and that secret.
fn secret_of(nodes: &[Node]) -> (PathBuf, String) {
    let file = nodes[0].data.with_file_name("group.secret");
    // Ignore errors: a member without its secret does not start, and names the file.
    let secret = group_secret::read_or_create(&file).unwrap_or_default();
    (file, secret)
}

impl Target for Groups {
    fn workloads(&self) -> Vec<Workload> {
        let is_divided = |it: &Workload| it.name.starts_with("txn-") || it.name == "keyspace-linearizable";
        workload::keyspaces::workloads_with(true).into_iter().rev().filter(is_divided).collect()
    }

    /// Clocks do not jump, because groups rely on the declared clock error.
    fn faults(&self, _: &Workload, _: usize) -> Vec<Fault> {
        Fault::COMMON.into_iter().chain([Fault::CutGroup]).collect()
    }

    fn nodes(&self) -> usize {
        3 * GROUPS
    }

    fn version(&self) -> Option<Command> {
        self.synod.version()
    }

    fn init(&self, nodes: &[Node], node: usize) -> io::Result<Option<Command>> {
        self.synod.init(nodes, node)
    }

    fn command(&self, nodes: &[Node], node: usize) -> Command {
        let group = group_of(nodes, node);
        let members: Vec<Node> = nodes[group.clone()].iter().map(|it| it.among(group.clone())).collect();
        let mut command = self.synod.command(&members, node - group.start);
        command.arg("--fault-injection");
        if group.start > 0 {
            command.arg("--group-secret-file").arg(secret_of(nodes).0);
        }
        command
    }

    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool> {
        self.synod.is_ready(nodes, node)
    }

    /// Without namespaces, relays are only between the members of a group.
    fn peering(&self, nodes: usize) -> Peering {
        if nodes > GROUPS { Peering::Shared } else { Peering::Advertised }
    }

    /// Each group has a leader of its own.
    fn has_leader(&self, _: usize) -> bool {
        false
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        _: Fault,
        node: usize,
        _: Rng,
    ) -> Boxed<'a, Result<Effect, Problem>> {
        Box::pin(async move {
            for (is_cut, time) in [(true, CUT), (false, Duration::ZERO)] {
                for member in &cluster.nodes[group_of(&cluster.nodes, node)] {
                    let client = local_client(&[member.client.to_string()], CALL_TIMEOUT);
                    let fault = Faults { cut_groups: Some(is_cut), ..Faults::default() };
                    let request = Request::new(Method::POST, "/fault").json(&fault);
                    let result =
                        retry_for(SETTLE_TIMEOUT, async || client.call::<FaultsInjected>(&request).await)
                            .await;
                    result.map_err(|error| Problem::Inconclusive(api::describe(&error)))?;
                }
                sleep(time).await;
            }
            Ok(Effect::Applied)
        })
    }

    fn begin_audit(&self, cluster: &Cluster, workload: &Workload) {
        let urls: Vec<String> = cluster.nodes.iter().map(|node| format!("http://{}", node.client)).collect();
        let letter = match workload.object {
            "bank" => 'a',
            "list-append" => 'l',
            _ => 'k',
        };
        let moves = Rc::clone(&self.moves);
        let shrunk = Rc::clone(&self.shrunk);
        let begun = Instant::now();
        let until = self.grown.map(|grown| begun + grown);
        let (_, secret) = secret_of(&cluster.nodes);
        self.operator.replace(Some(spawn_local(async move {
            operate(urls, &secret, letter, moves, until).await;
            shrunk.set(Some(begun.elapsed()));
        })));
    }

    fn settle(&self) -> Boxed<'_, ()> {
        Box::pin(async move {
            // After a fault, the balancer may pause for longer than the rest of the load.
            if self.grown.is_some() && self.moves.get() > 0 {
                eventually(SETTLE_TIMEOUT, async || self.shrunk.get().is_some()).await;
            }
            self.operator.take().iter().for_each(JoinHandle::abort);
        })
    }

    fn serving(&self, nodes: usize) -> usize {
        if self.shrunk.get().is_some() { nodes / GROUPS } else { nodes }
    }

    fn end_audit<'a>(&'a self, _: &'a Cluster) -> Boxed<'a, Result<Option<String>, Problem>> {
        Box::pin(async move { summary(self.moves.get(), self.grown.is_some(), self.shrunk.get()).map(Some) })
    }
}

/// Describes the changes of the layout. A run without the planned ones is inconclusive.
fn summary(moves: u64, must_shrink: bool, shrunk: Option<Duration>) -> Result<String, Problem> {
    let moved = format!("{moves} ranges moved between {GROUPS} groups");
    match shrunk {
        _ if moves == 0 => Err(Problem::Inconclusive("no range has moved. Use a longer --for".into())),
        Some(time) => Ok(format!("{moved}, and one group was left after {} s", time.as_secs())),
        None if must_shrink => Err(Problem::Inconclusive(format!(
            "the cluster had not shrunk {SETTLE_TIMEOUT:?} after the load. Read the logs in the report"
        ))),
        None => Ok(moved),
    }
}

/// Adds the groups, changes ranges, and removes the groups. The workload's keys begin with `letter`.
async fn operate(
    urls: Vec<String>,
    secret: &str,
    letter: char,
    moves: Rc<Cell<u64>>,
    until: Option<Instant>,
) {
    let mut groups = urls.chunks(urls.len() / GROUPS);
    let client = local_client(groups.next().expect("there is a first group"), CALL_TIMEOUT);
    for members in groups {
        let form = AddGroup {
            members: members.to_vec(),
            clock_error_max_us: Some(CLOCK_ERROR_US),
            secret: Some(secret.to_owned()),
        };
        let request = Request::new(Method::POST, "/v1/groups").json(&form);
        while client.call::<GroupAdded>(&request).await.is_err() {
            sleep(CHANGE_EVERY).await;
        }
    }
    let mut rng = Rng::new(1);
    while moves.get() == 0 || until.is_none_or(|until| Instant::now() < until) {
        // Refusals and faults only cost a change.
        let has_moved = change(&client, letter, &mut rng).await.unwrap_or(false);
        moves.set(moves.get() + u64::from(has_moved));
        sleep(CHANGE_EVERY).await;
    }
    while !shrink(&client).await.unwrap_or(false) {
        sleep(CHANGE_EVERY).await;
    }
}

/// Begins the removal of all groups but the first. True if they are gone.
async fn shrink(client: &Client) -> Result<bool, Error> {
    let Layout { groups, .. } = read_layout(client).await?;
    for group in groups.iter().skip(1).filter(|group| group.state == GroupState::Active) {
        client.call::<Layout>(&Request::new(Method::DELETE, format!("/v1/groups/{}", group.id))).await?;
    }
    Ok(groups.len() == 1)
}

/// Makes a random change. True if a range has moved.
async fn change(client: &Client, letter: char, rng: &mut Rng) -> Result<bool, Error> {
    let all = read_layout(client).await?.ranges;
    let Some(range) = all.get(rng.below(all.len().max(1) as u64) as usize) else { return Ok(false) };
    let other = 1 + (range.group + rng.below(GROUPS as u64 - 1)) % GROUPS as u64;
    let (action, key, to) = match rng.below(6) {
        0 => (RangeAction::Split, format!("{letter}{}", 1 + rng.below(5)), None),
        1 => (RangeAction::Merge, range.span.start.clone(), None),
        _ => (RangeAction::Move, range.span.start.clone(), Some(other)),
    };
    let form = ChangeRange { action, keyspace: range.span.keyspace.clone(), key, to };
    let mut layout: Layout = client.call(&Request::new(Method::POST, "/v1/ranges").json(&form)).await?;
    while layout.moving.is_some() {
        sleep(CHANGE_EVERY).await;
        layout = read_layout(client).await?;
    }
    Ok(layout
        .ranges
        .iter()
        .any(|it| it.span.keyspace == form.keyspace && it.span.start == form.key && Some(it.group) == to))
}

async fn read_layout(client: &Client) -> Result<Layout, Error> {
    client.call(&Request::new(Method::GET, "/v1/groups")).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_whose_cluster_does_not_shrink_as_planned_is_inconclusive() {
        assert!(matches!(summary(5, true, None), Err(Problem::Inconclusive(_))));
        assert!(summary(5, true, Some(Duration::ZERO)).is_ok() && summary(5, false, None).is_ok());
    }
}
