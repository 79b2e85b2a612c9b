//! `synod status`: shows the state of every member, and the diagnosis of the cluster.

use crate::common::api::{self, client_of};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError};
use crate::common::running_demos;
use crate::common::runtime::block_on;
use crate::out::inline;
use crate::table;
use clap::Args;
use http::Method;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_api::diagnosis::{Condition, Diagnosis};
use synod_api::to_json;
use synod_etcd::proto::etcdserverpb::{MemberListRequest, MemberListResponse, StatusRequest, StatusResponse};
use synod_replica::Readiness;

pub const EXAMPLE: &str = "\
Examples:
  synod status
  synod status --endpoints 127.0.0.1:23791 --json

The table has a row for each endpoint. The findings below it cover all members
of all groups. With --json, they are in the row of the member that was asked.

Exit codes:
  0  no finding is critical
  1  a finding is critical
  3  an endpoint did not respond";

/// gRPC statuses with which a member refuses a login.
const INVALID_ARGUMENT: u32 = 3;
const PERMISSION_DENIED: u32 = 7;

/// Options of `synod status`.
#[derive(Args, Debug)]
pub struct Status {
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Members of one cluster that answered.
struct Found {
    id: u64,
    /// Name of the cluster. Empty for an etcd.
    name: String,
    members: Vec<(String, StatusResponse)>,
}

pub fn run(options: &Status) -> Done {
    let cluster = &options.cluster;
    let mut clusters: Vec<Found> = Vec::new();
    let mut waiting: Vec<Value> = Vec::new();
    let mut failed: Vec<Value> = Vec::new();
    for endpoint in cluster.endpoints() {
        let begun = Instant::now();
        match ask(cluster, endpoint)? {
            Ok(status) => {
                let id = status.header.unwrap_or_default().cluster_id;
                let at = clusters.iter().position(|found| found.id == id).unwrap_or_else(|| {
                    clusters.push(Found { id, name: status.cluster.clone(), members: Vec::new() });
                    clusters.len() - 1
                });
                clusters[at].members.push((endpoint.clone(), status));
            }
            Err(why) => match why_not_started(endpoint, cluster.timeout.saturating_sub(begun.elapsed())) {
                Some(reason) => waiting.push(json!({"endpoint": endpoint, "ready": false, "reason": reason})),
                None => failed.push(json!({"endpoint": endpoint, "error": why})),
            },
        }
    }
    let others = [&waiting[..], &failed].concat();
    let mut tables: Vec<(String, Vec<Value>)> = clusters.iter().map(|found| found.table(cluster)).collect();
    match &mut tables[..] {
        [(_, rows)] => rows.extend(others),
        _ if others.is_empty() => {}
        _ => tables.push(("no cluster".into(), others)),
    }
    let diagnosed = if let [found] = &clusters[..] { found.diagnose(cluster) } else { None };
    if let Some(Ok((row, diagnosis))) = &diagnosed {
        tables[0].1[*row]["diagnosis"] = to_json(diagnosis);
    }
    let is_one = tables.len() == 1;
    for (title, rows) in &tables {
        match (cluster.json, is_one) {
            (true, _) => rows.iter().for_each(|row| println!("{row}")),
            (false, true) => print_table(rows),
            (false, false) => {
                println!("{title}");
                print_table(rows);
            }
        }
    }
    if !cluster.json
        && let Some(Ok((_, diagnosis))) = &diagnosed
    {
        print_diagnosis(diagnosis);
    }
    if !cluster.json
        && let Some(demo) = running_demos::latest()
        && demo.endpoints == cluster.endpoints().join(",")
    {
        println!("\n{}", demo.details);
    }
    if clusters.len() > 1 {
        return Err(Failure::Usage(format!(
            "The endpoints belong to {} clusters. Name the members of one cluster or group with \
             --endpoints.",
            clusters.len()
        )));
    }
    match failed.len() {
        0 => match diagnosed.transpose()? {
            Some((_, diagnosis)) if diagnosis.condition == Condition::Critical => {
                Err(Failure::No("The cluster has critical findings.".to_owned()))
            }
            _ => Ok(()),
        },
        count => Err(Failure::Unreachable(format!(
            "{count} of {} members did not answer.",
            cluster.endpoints().len()
        ))),
    }
}

/// Returns the status of one member. The inner error is one line. A refused login ends the command.
fn ask(cluster: &Cluster, endpoint: &str) -> Result<Result<StatusResponse, String>, Failure> {
    let endpoints = [endpoint.to_owned()];
    let request = StatusRequest::default();
    let asked = grpc::call_without_quorum(
        &cluster.login,
        &endpoints,
        cluster.timeout,
        "/etcdserverpb.Maintenance/Status",
        &request,
    );
    match block_on(asked) {
        Ok(status) => Ok(Ok(status)),
        Err(CallError::Unreachable(tried)) => Ok(Err(tried.into_iter().next().unwrap_or_default().1)),
        Err(refused @ CallError::Refused { code: INVALID_ARGUMENT | PERMISSION_DENIED, .. }) => {
            Err(refused.into())
        }
        Err(error) => Ok(Err(error.to_string())),
    }
}

/// Returns the reason why a member serves no clients yet: it waits for others, or repairs its state first.
fn why_not_started(endpoint: &str, timeout: Duration) -> Option<String> {
    let mut client = client_of(endpoint);
    block_on(async {
        let asked = client.ask(&Method::GET, "/readyz", &[], String::new());
        let answer = tokio::time::timeout(timeout, asked).await.ok()?.ok()?;
        let error = &answer.json()["error"];
        let text = String::from_utf8_lossy(&answer.body);
        let damage = text.lines().find_map(|line| line.strip_prefix("[-]data_corruption failed: "));
        damage.or(error["message"].as_str().filter(|_| error["code"] == "not-started")).map(str::to_owned)
    })
}

impl Found {
    /// Returns the diagnosis of the best informed member, with that member's position. An etcd has none.
    fn diagnose(&self, cluster: &Cluster) -> Option<Result<(usize, Diagnosis), Failure>> {
        let members = self.members.iter().enumerate().filter(|_| !self.name.is_empty());
        let (at, (endpoint, _)) = members.max_by_key(|(_, (_, status))| {
            let leads = status.leader == status.header.unwrap_or_default().member_id;
            (status.leader != 0, status.raft_term, leads)
        })?;
        let client = api::client_at(std::slice::from_ref(endpoint), &cluster.login, cluster.timeout);
        // The endpoint may be a name that also has the address of a frozen member.
        let request = api::Request::new(Method::GET, "/diagnosis");
        let diagnosis = client.and_then(|client| block_on(client.call(&request)));
        Some(diagnosis.map(|diagnosis| (at, diagnosis)).map_err(Failure::from))
    }

    /// Returns the title of the cluster, and a row for each member.
    fn table(&self, cluster: &Cluster) -> (String, Vec<Value>) {
        let endpoints: Vec<String> = self.members.iter().map(|(endpoint, _)| endpoint.clone()).collect();
        let listed: Result<MemberListResponse, _> = block_on(grpc::call_without_quorum(
            &cluster.login,
            &endpoints,
            cluster.timeout,
            "/etcdserverpb.Cluster/MemberList",
            &MemberListRequest::default(),
        ));
        let names: Vec<(u64, String)> =
            listed.map(|list| list.members).unwrap_or_default().into_iter().map(|m| (m.id, m.name)).collect();
        let rows = self.members.iter().map(|(endpoint, status)| self.row(endpoint, status, &names));
        (format!("cluster {} ({:x})", self.name, self.id), rows.collect())
    }

    fn row(&self, endpoint: &str, status: &StatusResponse, names: &[(u64, String)]) -> Value {
        let name = |id: u64| match names.iter().find(|(member, _)| *member == id) {
            Some((_, name)) => name.clone(),
            None if id == 0 => "none".into(),
            None => format!("{id:x}"),
        };
        let header = status.header.unwrap_or_default();
        let role = match status.leader == header.member_id {
            true => "leader",
            false if status.is_learner => "learner",
            false if status.errors.contains(&Readiness::Abstaining.to_string()) => "abstaining",
            false => "follower",
        };
        let reason = (!status.errors.is_empty()).then(|| status.errors.join("; "));
        let cause = Some(&status.repair_cause).filter(|cause| !cause.is_empty());
        json!({"endpoint": endpoint, "cluster": format!("{:x}", self.id), "name": name(header.member_id),
            "role": role, "leader": name(status.leader), "term": status.raft_term, "log": status.raft_index,
            "applied": status.raft_applied_index, "revision": header.revision, "ready": reason.is_none(),
            "reason": reason, "repairs": status.repairs, "repair-cause": cause})
    }
}

fn print_table(members: &[Value]) {
    let columns = ["endpoint", "name", "role", "leader", "term", "log", "applied", "revision"];
    let mut rows = vec![columns.into_iter().chain(["ready"]).map(String::from).collect()];
    for member in members {
        let text = |field: &str| match &member[field] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        rows.push(if !member["error"].is_null() {
            row![text("endpoint"), format!("no answer: {}", text("error"))]
        } else if member["role"].is_null() {
            row![text("endpoint"), format!("not serving: {}", text("reason"))]
        } else {
            let ready = member["reason"].as_str().map_or("yes".to_owned(), |why| format!("no: {why}"));
            columns.into_iter().map(text).chain([ready]).collect()
        });
    }
    print!("{}", table::format_with_numbers(rows, 4..8));
}

fn print_diagnosis(diagnosis: &Diagnosis) {
    let condition = match diagnosis.condition {
        Condition::Healthy => "Healthy",
        Condition::Degraded => "Degraded",
        Condition::Critical => "Critical",
    };
    println!("\n{condition}: {}.", diagnosis.summary);
    for finding in &diagnosis.findings {
        println!(
            "\n{}: {} ({}, group {})",
            finding.severity,
            inline(&finding.title),
            finding.code,
            finding.group
        );
        println!("  {}\n  {}", inline(&finding.evidence), inline(&finding.remedy));
    }
}
