//! The life of remote agents in virtual time: reboots, restarts, outages, and a catalog that loses records.

use super::*;
use std::collections::BTreeMap;
use synod_auth::Names;
use synod_consul::agent::{
    Acknowledgement, AgentFile, Directory, FileError, Heartbeat, HeartbeatResult, ProbeResult, Runner, Start,
    Timing, Token, Work,
};
use synod_consul::{Grants, Index, Permissions, Refusal, Status, dns};
use synod_protocols::Time;

/// A cluster of one state with its leases, and the machines around it.
struct Fleet {
    cluster: Member,
    now: Time,
    /// The end of each lease, by its id and the number of its grant.
    deadlines: BTreeMap<(i64, u64), Time>,
    /// The addresses that respond. Without any, leases do not expire, as without a leader.
    members: Vec<String>,
    /// The addresses that they advertise, if those are others.
    advertised: Option<Vec<String>>,
    /// If true, a token is the name of the only service that it may write.
    needs_tokens: bool,
    /// The status with which members answer publications, after executing them if the flag is set.
    publication_status: Option<(u16, bool)>,
    machines: BTreeMap<&'static str, Machine>,
    starts: u64,
    /// True if DNS has named an instance of `web` since the last [`Fleet::run`] began.
    was_named: bool,
}

struct Machine {
    agent: Agent,
    runner: Runner,
    /// The result of checks. `None` if they hang.
    health: Option<Status>,
    probes: usize,
    is_cut_off: bool,
}

impl Machine {
    fn maybe_hash(&mut self, token: &Token) {
        if let Some(salt) = self.runner.salt_for(token) {
            self.runner
                .on_hash(token, crc32fast::hash(format!("{salt:?}{}", token.0).as_bytes()).to_string());
        }
    }
}

impl Fleet {
    /// Returns a fleet with the machine `::a`, which is the node `a`.
    fn new() -> Fleet {
        let mut cluster = Member::new();
        cluster.put("catalog/deregister", json!({"Node": "m"}));
        let mut fleet = Fleet {
            cluster,
            now: Time::ZERO,
            deadlines: BTreeMap::new(),
            members: vec!["m1".into()],
            advertised: None,
            needs_tokens: false,
            publication_status: None,
            machines: BTreeMap::new(),
            starts: 0,
            was_named: false,
        };
        fleet.start("::a", "a", None, "first");
        fleet.run(1);
        fleet
    }

    /// Returns a fleet whose machine has a healthy `web` with this check, and a session that depends on it.
    fn with_web(check: Value) -> Fleet {
        let mut fleet = Fleet::new();
        fleet.put("agent/service/register", json!({"Name": "web", "Check": check}));
        fleet.run(1);
        fleet.cluster.session(json!({"Node": "a", "Checks": ["serfHealth", "service:web"]}));
        assert_eq!(fleet.named(), ["::a"]);
        fleet
    }

    fn start(&mut self, address: &'static str, node: &str, content: Option<Bytes>, boot: &str) {
        self.starts += 1;
        let start =
            Start { node: node.into(), boot: boot.into(), key: Key(self.starts), seeds: vec!["m1".into()] };
        let file = AgentFile::open(content, start).expect("it is intact");
        let agent = remote(node, address, file.key().0);
        let runner = Runner::new(self.now, agent.clone(), Timing::REMOTE, file);
        let health = Some(Status::Passing);
        self.machines.insert(address, Machine { agent, runner, health, probes: 0, is_cut_off: false });
    }

    /// Ends the agent of `::a`, and returns its file.
    fn kill(&mut self) -> Option<Bytes> {
        self.machines.remove("::a").expect("it runs").runner.take_unsaved()
    }

    fn restart(&mut self) {
        self.a().runner.hand_over();
        let file = self.kill();
        self.start("::a", "a", file, "first");
    }

    fn a(&mut self) -> &mut Machine {
        self.machines.get_mut("::a").expect("it runs")
    }

    /// Sends a request to an agent, as its host would.
    fn call_at(&mut self, address: &str, token: &str, line: &str, body: Value) -> (u16, Value) {
        let grants = self.grants(token);
        let machine = self.machines.get_mut(address).expect("it runs");
        let is_reachable = !self.members.is_empty() && !machine.is_cut_off;
        let reported = is_reachable.then(|| Permissions { reads: grants.clone(), writes: grants });
        let Some(caller) = machine.runner.caller(Token(token.into()), reported) else {
            return (403, Value::Null);
        };
        machine.maybe_hash(&caller.token);
        self.cluster.site.agent = machine.agent.clone();
        let reply = match self.cluster.action(line, body.to_string().into()).expect("a valid request") {
            Action::Read(read, view) => view.reply(&Ok(machine.runner.read(&caller, &read.query))),
            Action::Write(command, view) => {
                view.reply(&machine.runner.execute(self.now, &caller, command).map(|_| Vec::new()))
            }
            other => panic!("{other:?}"),
        };
        machine.maybe_hash(&caller.token);
        if is_reachable {
            machine.runner.on_ticket(&caller.token, Token(format!("{}{token}", Token::TICKET_SCHEME)));
        }
        (reply.status, serde_json::from_slice(&reply.body).unwrap_or_default())
    }

    #[track_caller]
    fn put(&mut self, target: &str, body: Value) {
        assert_eq!(self.call_at("::a", "web", &format!("PUT {target}"), body).0, 200);
    }

    /// Returns the ids of the services that the agent of `::a` lists for a token.
    fn listed(&mut self, token: &str) -> Vec<String> {
        let (_, services) = self.call_at("::a", token, "GET agent/services", Value::Null);
        services.as_object().expect("a map").keys().cloned().collect()
    }

    fn named(&self) -> Vec<String> {
        let targets = dns::targets(&self.cluster.read(&Query::Health("web".into())).items, None, "dc1");
        targets.iter().filter_map(|target| Some(target.address?.to_string())).collect()
    }

    fn sessions(&self) -> u64 {
        self.cluster.consul.counts().sessions
    }

    fn grants(&self, token: &str) -> Option<Grants> {
        let user = token.strip_prefix(Token::TICKET_SCHEME).unwrap_or(token);
        self.needs_tokens.then(|| Grants { services: Names::only(user), nodes: Names::default() })
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        self.was_named = false;
        while self.now < end {
            for address in Vec::from_iter(self.machines.keys().copied()) {
                let mut machine = self.machines.remove(address).expect("it runs");
                machine.runner.poll(self.now).into_iter().for_each(|work| self.execute(&mut machine, work));
                self.machines.insert(address, machine);
            }
            self.expire();
            let agents = self.machines.values().map(|machine| machine.runner.deadline());
            self.now = agents.chain(self.deadlines.values().copied()).fold(end, Time::min).max(self.now);
        }
    }

    fn execute(&mut self, machine: &mut Machine, work: Work) {
        match work {
            Work::Send { member, .. } | Work::Publish { member, .. }
                if machine.is_cut_off || !self.members.contains(&member) => {}
            Work::Send { id, heartbeat, .. } => {
                let result =
                    self.serve(heartbeat).map_or(HeartbeatResult::Refused, HeartbeatResult::Acknowledged);
                machine.runner.on_heartbeat(self.now, id, result);
            }
            Work::Publish { id, token, publication, .. } => {
                let mut reply = Reply::text(0, "");
                if self.publication_status.is_none_or(|(_, executes)| executes) {
                    self.cluster.author.grants = self.grants(&token.0);
                    let command = Command::Publish { agent: machine.agent.clone(), publication };
                    reply = relayed::published(&self.apply(command));
                }
                let status = self.publication_status.map_or(reply.status, |(status, _)| status);
                let result = relayed::publication_result(status, &reply.body);
                machine.runner.on_publication(self.now, id, result);
            }
            Work::Probe(run, _) => {
                machine.probes += 1;
                if let Some(status) = machine.health {
                    machine.runner.on_probe(self.now, run, ProbeResult { status, output: String::new() });
                }
            }
            Work::Cancel(_) => {}
        }
    }

    /// Does a member's part of a heartbeat.
    fn serve(&mut self, heartbeat: Heartbeat) -> Result<Acknowledgement, Refusal> {
        let Heartbeat { agent, seen, is_reconciled, is_leaving, reports, strays } = heartbeat;
        if is_leaving {
            self.apply(Command::Leave { agent: agent.clone() })?;
        } else if let Some(lease) = self.cluster.consul.lease_of(&agent).expect("memory") {
            self.deadlines.retain(|(id, _), _| *id != lease);
        } else {
            let reconciled = if is_reconciled { seen } else { Index(0) };
            self.apply(Command::JoinRemote { agent: agent.clone(), reconciled })?;
        }
        self.apply(Command::Report { agent: agent.clone(), reports, strays })?;
        let directory = Directory {
            members: self.advertised.as_ref().unwrap_or(&self.members).clone(),
            datacenter: "dc1".into(),
            needs_tokens: self.needs_tokens,
        };
        Ok(Acknowledgement { directory, ..self.cluster.consul.acknowledge(&agent, seen).expect("memory") })
    }

    fn apply(&mut self, command: Command) -> Response {
        let response = self.cluster.apply(command);
        self.cluster.author = Author::default();
        self.was_named |= !self.named().is_empty();
        response
    }

    fn expire(&mut self) {
        let term = self.cluster.consul.table().leases().term();
        let due =
            Vec::from_iter(self.deadlines.iter().filter(|(_, end)| **end <= self.now).map(|(it, _)| *it));
        if !due.is_empty() {
            self.apply(Command::Expire { term, due }).expect("never refused");
        }
        let leases = self.cluster.consul.table().leases();
        let deadline = |(id, ttl)| {
            let grant = (id, leases.grant(id).expect("granted"));
            (grant, self.deadlines.get(&grant).copied().unwrap_or(self.now + ttl))
        };
        self.deadlines = leases.iter().filter(|_| !self.members.is_empty()).map(deadline).collect();
    }
}

fn tcp() -> Value {
    json!({"TCP": ":80", "Interval": "10s", "Status": "passing"})
}

fn ttl() -> Value {
    json!({"TTL": "10m", "Status": "passing"})
}

#[test]
fn after_an_absence_only_a_check_that_has_run_counts() {
    for (check, boot) in [(tcp(), "first"), (tcp(), "second"), (ttl(), "first"), (ttl(), "second")] {
        let mut fleet = Fleet::with_web(check);
        let file = fleet.kill();
        fleet.run(20);
        fleet.start("::a", "a", file, boot);
        fleet.a().health = None;
        fleet.run(30);
        assert!(!fleet.was_named);

        fleet.a().health = Some(Status::Passing);
        fleet.call_at("::a", "web", "PUT agent/check/pass/service:web", Value::Null);
        fleet.run(30);
        assert_eq!(fleet.named(), ["::a"]);
    }
}

#[test]
fn a_reboot_within_the_lease_ends_the_sessions_and_the_results_of_the_old_boot() {
    let mut fleet = Fleet::with_web(ttl());
    let file = fleet.kill();
    fleet.start("::a", "a", file, "second");
    fleet.run(20);
    assert_eq!((fleet.sessions(), fleet.named().len()), (0, 0));
    assert_eq!(fleet.cluster.column("health/node/a", "/Status"), json!(["passing", "critical"]));
}

#[test]
fn a_planned_restart_frees_no_lock_even_if_the_first_run_of_a_check_is_slow() {
    for (check, is_planned, expected) in
        [(tcp(), true, 1), (tcp(), false, 0), (ttl(), true, 1), (ttl(), false, 1)]
    {
        let mut fleet = Fleet::with_web(check);
        if is_planned {
            fleet.a().runner.hand_over();
        }
        let file = fleet.kill();
        fleet.run(10);
        fleet.start("::a", "a", file, "first");
        fleet.a().health = None;
        fleet.run(9);
        assert_eq!((fleet.sessions(), fleet.named().len() as u64), (expected, expected));
    }
}

#[test]
fn the_results_from_before_a_suspension_do_not_count() {
    let mut fleet = Fleet::with_web(tcp());
    let mut suspended = fleet.machines.remove("::a").expect("it runs");
    fleet.run(60);
    suspended.health = None;
    fleet.machines.insert("::a", suspended);
    fleet.run(5);
    assert!(!fleet.was_named);
}

#[test]
fn another_machine_gets_the_name_of_a_failed_node_but_nothing_on_it() {
    let mut fleet = Fleet::new();
    fleet.put("agent/service/register", json!({"Name": "web"}));
    fleet.cluster.session(json!({"Node": "a", "Checks": []}));
    fleet.start("::b", "A", None, "first");
    fleet.run(30);
    assert_eq!(fleet.named(), ["::a"]);

    fleet.a().is_cut_off = true;
    fleet.run(20);
    fleet.a().is_cut_off = false;
    fleet.run(30);
    assert!(!fleet.was_named && fleet.sessions() == 0);
    assert_eq!(fleet.cluster.column("catalog/nodes", "/Address"), json!(["::b"]));
}

#[test]
fn an_agent_with_another_name_neither_takes_nor_discards_the_registrations_of_its_file() {
    let open = |mut fleet: Fleet| {
        let start = Start { node: "b".into(), boot: "second".into(), key: Key(0), seeds: Vec::new() };
        AgentFile::open(fleet.kill(), start).err()
    };
    assert_eq!(open(Fleet::with_web(tcp())), Some(FileError::OtherNode("a".into())));
    assert_eq!(open(Fleet::new()), None);
}

#[test]
fn an_agent_leaves_at_once_with_the_lock_delay_and_returns_with_its_registrations() {
    let mut fleet = Fleet::with_web(tcp());
    let [holder, rival] = ["a", "other"].map(|node| {
        fleet.cluster.put("catalog/register", json!({"Node": node, "SkipNodeUpdate": true}));
        fleet.cluster.session(json!({"Node": node, "Checks": []}))
    });
    fleet.cluster.put(&format!("kv/lock?acquire={holder}"), "");
    fleet.a().runner.leave();
    fleet.run(1);
    assert!(fleet.a().runner.has_left());
    assert_eq!(fleet.cluster.column("catalog/nodes", "/Node"), json!(["other"]));
    assert_eq!(fleet.cluster.put(&format!("kv/lock?acquire={rival}"), ""), false);

    let file = fleet.kill();
    fleet.run(15);
    assert_eq!(fleet.cluster.put(&format!("kv/lock?acquire={rival}"), ""), true);
    fleet.start("::a", "a", file, "second");
    fleet.run(1);
    assert_eq!(fleet.named(), ["::a"]);
}

#[test]
fn a_delayed_request_to_leave_does_not_remove_the_next_run_of_the_agent() {
    let mut fleet = Fleet::with_web(tcp());
    let agent = fleet.a().agent.clone();
    fleet.a().runner.leave();
    fleet.run(1);
    let file = fleet.kill();
    fleet.start("::a", "a", file, "first");
    fleet.run(2);
    fleet.apply(Command::Leave { agent }).expect("never refused");
    assert_eq!(fleet.named(), ["::a"]);
}

#[test]
fn a_failed_ttl_check_stays_critical_after_a_restart_without_a_quorum() {
    let mut fleet = Fleet::with_web(ttl());
    let members = std::mem::take(&mut fleet.members);
    fleet.a().runner.take_unsaved();
    fleet.put("agent/check/fail/service:web", Value::Null);
    let file = fleet.kill();
    fleet.start("::a", "a", file, "first");
    fleet.members = members;
    fleet.run(5);
    assert!(fleet.named().is_empty());

    fleet.put("agent/check/pass/service:web", Value::Null);
    fleet.run(1);
    assert_eq!(fleet.named(), ["::a"]);
}

#[test]
fn a_node_in_maintenance_never_returns_as_healthy_even_if_that_token_is_denied() {
    for is_denied in [false, true] {
        let mut fleet = Fleet::new();
        fleet.put("agent/service/register", json!({"Name": "web"}));
        let maintenance = "PUT agent/maintenance?enable=true";
        assert_eq!(fleet.call_at("::a", "operator", maintenance, Value::Null).0, 200);
        fleet.a().runner.leave();
        fleet.run(1);
        let file = fleet.kill();
        fleet.needs_tokens = is_denied;
        fleet.start("::a", "a", file, "second");
        fleet.run(60);
        assert!(!fleet.was_named, "{is_denied}");

        fleet.needs_tokens = false;
        fleet.put("agent/maintenance?enable=false", Value::Null);
        fleet.run(5);
        assert_eq!(fleet.named(), ["::a"]);
    }
}

#[test]
fn the_owner_of_a_service_cannot_adopt_the_unverified_registration_of_a_stranger() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    fleet.run(3);
    let members = std::mem::take(&mut fleet.members);
    let service = json!({"Name": "web", "Address": "::666", "Check": ttl()});
    assert_eq!(fleet.call_at("::a", "stranger", "PUT agent/service/register", service).0, 200);
    fleet.members = members;
    assert_eq!(fleet.call_at("::a", "web", "PUT agent/check/pass/service:web", Value::Null).0, 500);
    fleet.run(20);
    assert!(!fleet.was_named && fleet.listed("web").is_empty());
}

#[test]
fn a_user_of_one_service_cannot_keep_a_failed_node_from_returning() {
    let mut fleet = Fleet::with_web(tcp());
    fleet.a().is_cut_off = true;
    fleet.run(20);
    let body = json!({"Node": "a", "SkipNodeUpdate": true, "Service": {"Service": "other"}});
    let Ok(Action::Write(command, _)) = fleet.cluster.action("PUT catalog/register", body.to_string().into())
    else {
        panic!("it is a write")
    };
    fleet.cluster.author.grants = Some(Grants { services: Names::only("other"), nodes: Names::default() });
    assert_eq!(fleet.apply(command).err(), Some(Refusal::Denied("this node")));
}

#[test]
fn a_critical_service_is_removed_with_or_without_its_agent() {
    let check = json!({"TCP": ":80", "Interval": "1s", "DeregisterCriticalServiceAfter": "1m"});
    let mut fleet = Fleet::with_web(check);
    let file = fleet.kill();
    fleet.run(80);
    assert_eq!(fleet.cluster.get("catalog/service/web"), json!([]));

    fleet.start("::a", "a", file, "first");
    fleet.run(2);
    assert_eq!(fleet.named(), ["::a"]);
    fleet.a().health = Some(Status::Critical);
    fleet.run(65);
    assert!(fleet.listed("web").is_empty());
    assert_eq!(fleet.cluster.get("catalog/service/web"), json!([]));
}

#[test]
fn an_agent_follows_the_members_to_new_addresses_and_remembers_them() {
    let mut fleet = Fleet::with_web(tcp());
    for number in 2..10 {
        fleet.members.push(format!("m{number}"));
        fleet.run(3);
        fleet.members.remove(0);
        fleet.run(20);
    }
    let file = fleet.kill();
    fleet.start("::a", "a", file, "first");
    fleet.run(20);
    assert_eq!((fleet.sessions(), fleet.named().len()), (1, 1));
}

#[test]
fn an_agent_prefers_a_member_to_a_load_balancer_unless_it_can_reach_only_that() {
    for (advertised, expected) in [("m2", "m2"), ("private", "m1")] {
        let mut fleet = Fleet::with_web(tcp());
        fleet.members.push("m2".into());
        fleet.advertised = Some(vec![advertised.into()]);
        let file = fleet.kill();
        fleet.start("::a", "a", file, "first");
        for _ in 0..30 {
            fleet.run(1);
            assert_eq!((&*fleet.a().runner.contact().members[0].clone(), fleet.sessions()), (expected, 1));
        }
    }
}

#[test]
fn changes_in_a_partition_are_published_before_the_node_is_healthy_again() {
    for (target, body) in [
        ("agent/service/deregister/web", Value::Null),
        ("agent/maintenance?enable=true", Value::Null),
        ("agent/service/register", json!({"Name": "web", "Check": {"TTL": "1m"}})),
    ] {
        let mut fleet = Fleet::new();
        fleet.put("agent/service/register", json!({"Name": "web"}));
        fleet.run(1);
        fleet.a().is_cut_off = true;
        fleet.run(20);
        fleet.put(target, body);
        fleet.a().is_cut_off = false;
        fleet.run(10);
        assert!(!fleet.was_named && fleet.a().runner.contact().has_node, "{target}");
    }
}

#[test]
fn replacing_the_checks_of_a_service_never_leaves_it_without_any() {
    let mut fleet = Fleet::new();
    for id in ["old", "new"] {
        let service = json!({"Name": "web", "Check": {"CheckID": id, "TTL": "1m"}});
        fleet.put("agent/service/register?replace-existing-checks", service);
        fleet.run(1);
        assert!(!fleet.was_named);
        assert_eq!(fleet.cluster.column("health/checks/web", "/CheckID"), json!([id]));
    }
}

#[test]
fn a_ttl_check_works_without_a_quorum_and_is_published_with_its_result() {
    let mut fleet = Fleet::new();
    let members = std::mem::take(&mut fleet.members);
    fleet.put("agent/service/register", json!({"Name": "web", "Check": {"TTL": "1m"}}));
    fleet.run(120);
    fleet.put("agent/check/pass/service:web?note=fine", Value::Null);
    assert_eq!(fleet.listed("any"), ["web"]);
    fleet.members = members;
    fleet.run(10);
    assert_eq!(fleet.cluster.column("health/service/web?passing", "/Checks/1/Output"), json!(["fine"]));
    fleet.run(51);
    assert!(fleet.named().is_empty());
}

#[test]
fn a_token_that_cannot_be_verified_neither_runs_checks_nor_touches_other_registrations() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    let register = "PUT agent/service/register";
    assert_eq!(fleet.call_at("::a", "db", register, json!({"Name": "db"})).0, 200);
    fleet.run(3);
    let members = std::mem::take(&mut fleet.members);
    for (token, line, name, expected) in [
        ("", register, "web", 403),
        ("web", register, "web", 200),
        ("web", register, "vault", 200),
        ("web", register, "db", 500),
        ("web", "PUT agent/service/deregister/db", "", 500),
    ] {
        assert_eq!(fleet.call_at("::a", token, line, json!({"Name": name, "Check": tcp()})).0, expected);
    }
    fleet.run(30);
    assert_eq!((fleet.a().probes, fleet.listed("db")), (0, vec!["db".to_owned()]));

    fleet.members = members;
    fleet.run(9);
    assert_eq!(fleet.cluster.get("catalog/services"), json!({"db": [], "web": []}));
    assert_eq!((fleet.a().probes, fleet.listed("vault").len()), (1, 0));
}

#[test]
fn a_restarted_agent_recognizes_tokens_without_a_member_and_keeps_their_tickets() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    for name in ["web", "db"] {
        fleet.call_at("::a", name, "PUT agent/service/register", json!({"Name": name, "Check": ttl()}));
    }
    fleet.run(3);
    let members = std::mem::take(&mut fleet.members);
    for _ in 0..2 {
        fleet.restart();
        assert_eq!(fleet.call_at("::a", "stranger", "PUT agent/check/fail/service:web", Value::Null).0, 500);
        assert_eq!([fleet.listed("stranger"), fleet.listed("web")], [vec![], vec!["web"]]);
        fleet.put("agent/check/pass/service:web", Value::Null);
        fleet.put("agent/service/register", json!({"Name": "web", "Port": 2}));
    }
    assert_eq!(fleet.listed("db"), ["db"]);

    fleet.restart();
    fleet.members = members;
    fleet.run(5);
    assert_eq!(fleet.cluster.column("catalog/service/web", "/ServicePort"), json!([2]));
}

#[test]
fn a_registration_whose_token_no_member_has_seen_waits_for_that_token_after_a_restart() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    fleet.run(3);
    let members = std::mem::take(&mut fleet.members);
    fleet.put("agent/service/register", json!({"Name": "web", "Check": tcp()}));
    fleet.call_at("::a", "stranger", "PUT agent/service/register", json!({"Name": "db"}));
    fleet.restart();
    fleet.members = members;
    fleet.run(300);
    assert!(!fleet.was_named && fleet.a().probes == 0 && fleet.a().runner.contact().has_node);

    assert_eq!(fleet.listed("web"), ["web"]);
    fleet.run(3);
    assert_eq!(fleet.named(), ["::a"]);
    for (token, expected) in [("web", 403), ("db", 200)] {
        assert_eq!(fleet.call_at("::a", token, "PUT agent/service/deregister/db", Value::Null).0, expected);
    }
}

#[test]
fn guesses_without_a_member_are_slow_and_a_right_one_is_no_faster() {
    let mut fleet = Fleet::with_web(ttl());
    let now = fleet.now;
    let mut wait = |token: String| Some(fleet.a().runner.turn_of(now, &Token(token))?.since(now).as_millis());
    assert_eq!(
        ["web", "web", "a", "a", "b", "web"].map(|it| wait(it.into())),
        [0, 0, 0, 200, 200, 400].map(Some)
    );
    assert_eq!((0..1_000).filter_map(|guess| wait(guess.to_string())).count(), 49);
    assert_eq!(wait("web".into()), None);
}

#[test]
fn an_overloaded_member_costs_no_service_and_delays_no_result() {
    for status in [429, 500] {
        let mut fleet = Fleet::with_web(tcp());
        fleet.publication_status = Some((status, false));
        fleet.put("agent/service/register", json!({"Name": "web", "Port": 2}));
        fleet.run(120);
        assert_eq!((fleet.sessions(), fleet.named().len()), (1, 1), "{status}");

        fleet.a().health = Some(Status::Critical);
        fleet.run(12);
        assert!(fleet.named().is_empty());
        fleet.publication_status = None;
        fleet.run(3);
        assert_eq!(fleet.cluster.column("catalog/service/web", "/ServicePort"), json!([2]));
    }
}

#[test]
fn a_registration_is_verified_although_the_response_to_its_publication_was_lost() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    fleet.run(3);
    let members = std::mem::take(&mut fleet.members);
    fleet.put("agent/service/register", json!({"Name": "web", "Check": tcp()}));
    fleet.members = members;
    fleet.publication_status = Some((500, true));
    fleet.run(5);
    fleet.publication_status = None;
    fleet.run(5);
    assert_eq!(fleet.named(), ["::a"]);
}

#[test]
fn a_user_reaches_only_its_own_registrations() {
    let mut fleet = Fleet::new();
    fleet.needs_tokens = true;
    fleet.call_at("::a", "db", "PUT agent/service/register", json!({"Name": "db", "Check": ttl()}));
    fleet.put("agent/service/register", json!({"Name": "web"}));
    for (target, body) in [
        ("service/register", json!({"Name": "DB", "ID": "web"})),
        ("service/register", json!({"Name": "web", "ID": "db"})),
        ("service/register", json!({"Name": "web", "Check": {"CheckID": "serfHealth", "TTL": "1s"}})),
        ("service/register", json!({"Name": "web", "Check": {"CheckID": "service:db", "TTL": "1s"}})),
        ("service/deregister/db", Value::Null),
        ("service/maintenance/db?enable=true", Value::Null),
        ("maintenance?enable=true", Value::Null),
        ("check/register", json!({"Name": "c", "TTL": "1s", "ServiceID": "db"})),
        ("check/fail/service:db", Value::Null),
        ("check/deregister/service:db", Value::Null),
    ] {
        assert_eq!(fleet.call_at("::a", "web", &format!("PUT agent/{target}"), body).0, 403, "{target}");
    }
    assert_eq!([fleet.listed("web"), fleet.listed("db")], [["web"], ["db"]]);
}

#[test]
fn the_agent_undoes_changes_of_its_node_in_the_catalog_except_for_overridable_tags() {
    let mut fleet = Fleet::new();
    let web =
        |tag| json!({"Name": "web", "Port": 1, "Tags": [tag], "EnableTagOverride": true, "Check": ttl()});
    fleet.put("agent/service/register", web("own"));
    let on_a = |service| json!({"Node": "a", "SkipNodeUpdate": true, "Service": service});
    let retagged = json!({"Service": "web", "Port": 1, "Tags": ["other"], "EnableTagOverride": true});
    for (target, body, tag) in [
        ("catalog/deregister", json!({"Node": "a"}), "own"),
        ("catalog/deregister", json!({"Node": "a", "ServiceID": "web"}), "own"),
        ("catalog/deregister", json!({"Node": "a", "CheckID": "service:web"}), "own"),
        ("catalog/register", on_a(json!({"Service": "web", "Port": 2})), "own"),
        ("catalog/register", on_a(json!({"Service": "stray"})), "own"),
        ("catalog/register", on_a(retagged), "other"),
    ] {
        fleet.run(3);
        fleet.cluster.put(target, body.clone());
        fleet.run(3);
        assert_eq!(fleet.cluster.get("catalog/services"), json!({"web": [tag]}), "{body}");
        assert_eq!(fleet.cluster.column("health/service/web?passing", "/Checks/1/Type"), json!(["ttl"]));
    }

    fleet.put("agent/service/register", web("new"));
    fleet.run(1);
    let index = fleet.cluster.consul.index();
    fleet.run(60);
    assert_eq!(
        (fleet.cluster.get("catalog/services"), fleet.cluster.consul.index()),
        (json!({"web": ["new"]}), index)
    );
}

#[test]
fn a_service_whose_new_check_does_not_fit_into_the_catalog_is_withdrawn_until_it_does() {
    let mut fleet = Fleet::new();
    fleet.cluster.limits.count_max = 3;
    for service in [json!({"Name": "web"}), json!({"Name": "web", "Check": tcp()})] {
        fleet.put("agent/service/register", service);
        fleet.run(20);
    }
    assert!(fleet.named().is_empty());
    fleet.cluster.limits.count_max = 4;
    fleet.run(70);
    assert_eq!(fleet.named(), ["::a"]);
}

#[test]
fn more_machines_than_the_catalog_has_room_for_come_and_go() {
    let mut fleet = Fleet::new();
    fleet.cluster.limits.count_max = 200;
    for number in 0..400 {
        fleet.start("::a", &format!("machine{number}"), None, "first");
        fleet.put("agent/service/register", json!({"Name": "web", "Check": tcp()}));
        fleet.run(1);
        assert_eq!(fleet.named(), ["::a"], "machine {number}");
        if number % 2 == 0 {
            fleet.a().runner.leave();
            fleet.run(1);
        }
        fleet.kill();
        fleet.run(180);
        // Ten machines fail in an hour.
        assert!(fleet.cluster.consul.counts().catalog <= 4 * 11);
    }
    fleet.run(3_600);
    assert_eq!(fleet.cluster.consul.counts().catalog, 0);
}

#[test]
fn any_damage_of_the_file_is_reported() {
    let content = Fleet::with_web(tcp()).kill().expect("it has changed");
    let open = |content: Vec<u8>| {
        let start = Start { node: "a".into(), boot: String::new(), key: Key(0), seeds: Vec::new() };
        AgentFile::open(Some(content.into()), start).err()
    };
    assert_eq!(open(content.to_vec()), None);
    for position in 0..content.len() {
        let mut flipped = content.to_vec();
        flipped[position] ^= 1;
        assert_eq!(
            [open(flipped), open(content[..position].to_vec())],
            [const { Some(FileError::Damaged) }; 2]
        );
    }
}
