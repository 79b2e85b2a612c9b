//! Tests of each rule, and random schedules with lost directories, crashes and late answers.

use super::*;
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::Rng;
use synod_protocols::log::MemberPart;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

fn key(n: u64) -> Digits {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&n.to_le_bytes());
    Digits(bytes)
}

fn record(name: &str, admission: Admission) -> MemberRecord {
    MemberRecord {
        name: name.into(),
        peers: format!("{name}:1"),
        clients: None,
        other_urls: Vec::new(),
        admission,
    }
}

/// Returns a directory with this key that wants to bootstrap a cluster.
fn founder(name: &str, with: u64) -> Applicant {
    Applicant {
        cluster: "c".into(),
        protocol: "raft".into(),
        record: record(name, Admission::Key(key(with))),
        founders: NAMES.map(String::from).to_vec(),
        token: None,
        origin: None,
    }
}

fn charter() -> Charter {
    let founders = (1..).zip(NAMES).map(|(id, name)| (NodeId(id), record(name, Admission::Key(key(id)))));
    let name = "c".to_owned();
    let protocol = "raft".to_owned();
    Charter { cluster: ClusterId(9), name, protocol, founders: founders.collect(), origin: None }
}

fn member(id: u64, context: impl Into<Bytes>) -> Member {
    Member { id: NodeId(id), part: MemberPart::Voter, context: context.into() }
}

fn members() -> Vec<Member> {
    (1..=3).map(|id| member(id, "")).collect()
}

#[test]
fn restored_founders_need_the_same_data_and_get_the_time_of_the_first() {
    let restored = |name, with, data| Applicant {
        origin: Some(Origin { digest: key(data), time_us: with }),
        ..founder(name, with)
    };
    let first = restored("n1", 1, 7);
    for other in [restored("n2", 2, 8), founder("n2", 2)] {
        assert!(matches!(answer_blank(&other, &first), Answer::Later(_)));
    }

    let answers = [restored("n2", 2, 7), restored("n3", 3, 7)]
        .map(|other| (other.record.name.clone(), Some(answer_blank(&other, &first))));
    let charter = Charter { origin: first.origin, ..charter() };
    assert_eq!(decide(&first, &answers, charter.cluster), Decision::Found(charter.clone()));

    let admit = |data| decide_admission(&charter, &members(), &restored("n2", 2, data));
    assert!(matches!(admit(7), AdmissionDecision::Answer(Answer::Member { .. })));
    assert!(matches!(admit(8), AdmissionDecision::Answer(Answer::Refused(_))));
}

#[test]
fn names_are_ordered_as_people_count() {
    let mut names = ["n10", "n2", "n1", "b"].map(String::from);
    bootstrap_order(&mut names);
    assert_eq!(names, ["b", "n1", "n2", "n10"]);
}

#[test]
fn a_founder_that_the_charter_names_is_a_member_and_one_with_another_directory_is_refused() {
    let decision = decide_admission(&charter(), &members(), &founder("n3", 3));
    let expected = Answer::Member { charter: charter(), id: NodeId(3), members: vec![] };
    assert_eq!(decision, AdmissionDecision::Answer(expected));
    let AdmissionDecision::Answer(Answer::Refused(why)) =
        decide_admission(&charter(), &members(), &founder("n3", 33))
    else {
        panic!("its disk was lost")
    };
    assert!(why.contains("synod member replace n3"), "{why}");
}

#[test]
fn a_token_admits_one_directory_once() {
    let mut members = members();
    let waiting = record("n3", Admission::Token(key(70))).to_context();
    members[2] = member(4, waiting.clone());
    let applicant =
        |with, token| Applicant { token: Some(key(token)), founders: vec![], ..founder("n3", with) };
    let decision = decide_admission(&charter(), &members, &applicant(44, 70));
    let AdmissionDecision::Record { id: NodeId(4), before, record } = decision else {
        panic!("{decision:?}")
    };
    assert_eq!((before, record.admission), (waiting, Admission::Key(key(44))));
    members[2] = member(4, record.to_context());
    let AdmissionDecision::Answer(Answer::Member { members: present, .. }) =
        decide_admission(&charter(), &members, &applicant(44, 70))
    else {
        panic!("it is a member now")
    };
    assert_eq!(present.iter().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2, 4], "whom to connect to");
    assert!(matches!(
        decide_admission(&charter(), &members, &applicant(45, 70)),
        AdmissionDecision::Answer(Answer::Refused(_))
    ));
    assert!(matches!(
        decide_admission(&charter(), &members, &applicant(45, 71)),
        AdmissionDecision::Answer(Answer::Refused(_))
    ));
}

#[test]
fn an_address_admits_only_who_wants_to_join() {
    let mut members = members();
    members.push(member(4, record("", Admission::Address).to_context()));
    members[3].context = "address n4:1 ".into();
    let joins = Applicant { founders: vec![], ..founder("n4", 44) };
    assert!(matches!(
        decide_admission(&charter(), &members, &joins),
        AdmissionDecision::Record { id: NodeId(4), .. }
    ));
    let bootstraps = founder("n4", 44);
    assert!(matches!(
        decide_admission(&charter(), &members, &bootstraps),
        AdmissionDecision::Answer(Answer::Refused(_))
    ));
    members[3].context = "address n1:9 ".into();
    let mut twin = Applicant { founders: vec![], ..founder("n1", 44) };
    twin.record.peers = "n1:9".into();
    let AdmissionDecision::Answer(Answer::Refused(why)) = decide_admission(&charter(), &members, &twin)
    else {
        panic!("a name twice")
    };
    assert!(why.contains("already called"), "{why}");
}

#[test]
fn a_cluster_is_bootstrapped_by_the_first_and_only_when_all_are_blank() {
    let blank =
        |name: &str, with| (name.to_owned(), Some(Answer::Blank(record(name, Admission::Key(key(with))))));
    let all = [blank("n3", 3), blank("n2", 2)];
    assert_eq!(decide(&founder("n1", 1), &all, ClusterId(9)), Decision::Found(charter()));
    let missing = [blank("n3", 3), ("n2".to_owned(), None)];
    let waits = Decision::Wait(vec!["n2 cannot be reached".into()]);
    assert_eq!(decide(&founder("n1", 1), &missing, ClusterId(9)), waits);
    let second = decide(&founder("n2", 2), &[blank("n1", 1), blank("n3", 3)], ClusterId(9));
    assert_eq!(second, Decision::Wait(vec!["n1 bootstraps the cluster".into()]));
    let lost = [blank("n3", 3), ("n2".to_owned(), Some(Answer::Refused("lost".into())))];
    assert_eq!(decide(&founder("n1", 1), &lost, ClusterId(9)), Decision::Refused("lost".into()));
}

#[test]
fn a_joining_directory_waits_unless_all_members_refuse_it() {
    let me = Applicant { founders: vec![], token: Some(key(1)), ..founder("n4", 4) };
    let refused = |name: &str| (name.to_owned(), Some(Answer::Refused("no".into())));
    let behind = [refused("n1"), ("n2".to_owned(), Some(Answer::Later("soon".into())))];
    assert_eq!(decide(&me, &behind, ClusterId(0)), Decision::Wait(vec!["soon".into()]));
    assert_eq!(decide(&me, &[refused("n1"), refused("n2")], ClusterId(0)), Decision::Refused("no".into()));
}

#[test]
fn applicants_and_answers_survive_the_wire_and_no_cut() {
    let applicant = Applicant { token: Some(key(5)), ..founder("n3", 3) };
    let bytes = applicant.to_bytes();
    assert!((0..bytes.len()).all(|len| Applicant::from_bytes(bytes.slice(..len)).is_err()));
    assert_eq!(Applicant::from_bytes(bytes), Ok(applicant));
    let answers = [
        Answer::Blank(record("n1", Admission::Address)),
        Answer::Member { charter: charter(), id: NodeId(2), members: charter().founders },
        Answer::Later("x".into()),
        Answer::Refused("y".into()),
    ];
    for answer in answers {
        assert_eq!(Answer::from_bytes(answer.to_bytes()), Ok(answer));
    }
}

/// A machine: the key on its disk, and the answers that its process has received.
#[derive(Default)]
struct Machine {
    key: Option<u64>,
    identity: Option<(Charter, NodeId)>,
    answers: LiteMap<usize, Answer>,
    refused: bool,
}

struct World {
    rng: Rng,
    machines: Vec<Machine>,
    /// Answers in transit: receiver, key of the receiver, sender, answer.
    late: Vec<(usize, u64, usize, Answer)>,
    keys: u64,
    /// Clusters that had a majority, with the keys of their directories at that time.
    established: LiteMap<u64, Vec<u64>>,
}

impl World {
    fn applicant(&self, i: usize) -> Option<Applicant> {
        self.machines[i].key.map(|key| founder(NAMES[i], key))
    }

    fn ask(&mut self, i: usize, j: usize) {
        let Some(applicant) = self.applicant(i).filter(|_| i != j && self.machines[i].identity.is_none())
        else {
            return;
        };
        let answer = match (&self.machines[j].identity, self.applicant(j)) {
            (Some((charter, _)), _) => match decide_admission(charter, &members(), &applicant) {
                AdmissionDecision::Answer(answer) => answer,
                AdmissionDecision::Record { .. } => unreachable!("nobody joins here"),
            },
            (None, Some(other)) => answer_blank(&other, &applicant),
            (None, None) => return,
        };
        self.late.push((i, self.machines[i].key.expect("it asked"), j, answer));
    }

    fn deliver(&mut self) {
        if self.late.is_empty() {
            return;
        }
        let at = self.rng.below(self.late.len() as u64) as usize;
        let (i, key, j, answer) = self.late.swap_remove(at);
        if self.machines[i].key == Some(key) && self.machines[i].identity.is_none() {
            self.machines[i].answers.insert(j, answer);
        }
    }

    fn decide(&mut self, i: usize) {
        let Some(me) = self.applicant(i).filter(|_| self.machines[i].identity.is_none()) else { return };
        let answers = std::mem::take(&mut self.machines[i].answers);
        let others = (0..NAMES.len()).filter(|j| *j != i);
        let answers: Vec<_> = others.map(|j| (NAMES[j].to_owned(), answers.get(&j).cloned())).collect();
        let machine = &mut self.machines[i];
        match decide(&me, &answers, ClusterId(self.rng.next())) {
            Decision::Wait(_) => {}
            Decision::Found(charter) => machine.identity = Some((charter, NodeId(i as u64 + 1))),
            Decision::Join(identity) => machine.identity = Some((identity.charter, identity.member)),
            Decision::Refused(_) => machine.refused = true,
        }
    }

    /// Asserts that one cluster at most can acknowledge writes. A majority of a charter's founders could do
    /// so; no other cluster may while one of their directories is left.
    fn check(&mut self, seed: u64) {
        let mut present = LiteMap::<u64, Vec<u64>>::new();
        for machine in &self.machines {
            if let Some((charter, _)) = &machine.identity {
                present.entry(charter.cluster.0).or_default().push(machine.key.expect("it has a key"));
            }
        }
        for (cluster, keys) in present.into_iter().filter(|(_, keys)| keys.len() >= 2) {
            for (other, held) in self.established.iter().filter(|(other, _)| **other != cluster) {
                let left =
                    self.machines.iter().find(|machine| machine.key.is_some_and(|key| held.contains(&key)));
                assert!(left.is_none(), "seed {seed}: cluster {cluster:x} beside {other:x}");
            }
            self.established.entry(cluster).or_default().extend(keys);
        }
    }
}

/// To repeat one seed: `SYNOD_SEED=<seed> cargo test --workspace --lib bootstrap`.
#[test]
fn two_clusters_never_both_have_a_majority() {
    let one = std::env::var("SYNOD_SEED").ok().and_then(|seed| seed.parse().ok());
    let mut bootstrapped = 0;
    let mut twice = 0;
    let mut refused = 0;
    for seed in one.map_or(0..3000, |seed| seed..seed + 1) {
        let machines = NAMES.map(|_| Machine::default()).into();
        let mut world =
            World { rng: Rng::new(seed), machines, late: Vec::new(), keys: 0, established: LiteMap::new() };
        for _ in 0..400 {
            let i = world.rng.below(3) as usize;
            let j = world.rng.below(3) as usize;
            match world.rng.below(40) {
                // A disk is lost. This is rare, so that clusters are bootstrapped in between.
                0 => world.machines[i] = Machine::default(),
                1..=8 => {
                    world.keys += 1;
                    let key = world.keys;
                    world.machines[i].key.get_or_insert(key);
                }
                9..=20 => world.ask(i, j),
                21..=32 => world.deliver(),
                _ => world.decide(i),
            }
            world.check(seed);
        }
        bootstrapped += usize::from(!world.established.is_empty());
        twice += usize::from(world.established.len() > 1);
        refused += world.machines.iter().filter(|machine| machine.refused).count();
    }
    // Checks the coverage: clusters were bootstrapped, some were lost completely and bootstrapped anew, and
    // applicants were refused.
    assert!(
        one.is_some() || bootstrapped > 1000 && twice > 10 && refused > 500,
        "{bootstrapped} {twice} {refused}"
    );
}
