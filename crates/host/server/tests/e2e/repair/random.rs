//! Every kind of damage in every kind of file, on one, two and three members, also during a repair.
//!
//! No answer may differ from the model. Unless [`Case::may_need_operator`], all members must serve all data
//! again, and end with intact files. The seed determines the damage, but not the timing.

use super::faults::{Fault, Target};
use super::*;
use crate::identity::copy;
use synod_protocols::Rng;

/// Number of cases for each protocol: one for each kind of file.
const CASES: u64 = Target::ALL.len() as u64;

on_every_protocol! {
    random_damage_is_never_served_and_is_repaired;
}

#[derive(Debug)]
struct Case {
    target: Target,
    fault: Fault,
    victims: Vec<usize>,
    /// True if the members run during the damage. Otherwise they start after it.
    is_running: bool,
    /// True if the first victim's state is damaged too, while the repairs run.
    damages_again: bool,
}

/// A stopped cluster, with copies of its directories in `full` and, with half of the data, in `earlier`.
struct Fixture {
    cluster: Cluster,
    session: Session,
    /// Number of faults that have changed a file.
    damages: u64,
}

fn random_damage_is_never_served_and_is_repaired(protocol: &str) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let position = synod_server::PROTOCOLS.iter().position(|name| *name == protocol).expect("known") as u64;
    let mut fixture = Fixture::new(protocol);
    for seed in (number("SYNOD_SEED").unwrap_or(0)..).take(number("SYNOD_SEEDS").unwrap_or(CASES) as usize) {
        let rng = &mut Rng::new(seed * 4 + position);
        let case = Case::new(seed + position * 2 * CASES, rng);
        println!(
            "{case:?}. Replay: SYNOD_SEED={seed} SYNOD_SEEDS=1 cargo test --workspace --test e2e \
             is_repaired::{} -- --include-ignored",
            protocol.replace('-', "_")
        );
        fixture.run(&case, rng);
    }
    println!("{protocol}: {} damages", fixture.damages);
}

impl Case {
    /// Consecutive numbers give all pairs of a file and a fault, because the lists' lengths are coprime.
    fn new(number: u64, rng: &mut Rng) -> Case {
        let first = rng.below(3) as usize;
        let count = 1 + rng.below(3) as usize;
        Case {
            target: Target::ALL[number as usize % Target::ALL.len()],
            fault: Fault::ALL[number as usize % Fault::ALL.len()],
            victims: (first..first + count).map(|i| i % 3).collect(),
            is_running: rng.chance(1, 2),
            damages_again: rng.chance(1, 3),
        }
    }

    /// True if an item may have lost all of its copies, or the victims their identities or votes.
    fn may_need_operator(&self) -> bool {
        match self.target {
            Target::Table | Target::Values => self.victims.len() == 3,
            Target::Root | Target::KeyspaceList => false,
            // A running member has all of these in its memory.
            _ if self.is_running => false,
            Target::WeakLog => self.victims.len() == 3,
            Target::Log => self.fault != Fault::FlippedBit,
            Target::Identity => true,
        }
    }
}

impl Fixture {
    fn new(protocol: &str) -> Fixture {
        let mut fixture =
            Fixture { cluster: start(protocol, COMPACTED), session: Session::default(), damages: 0 };
        write(&fixture.cluster, 0..KEYS / 2, &mut fixture.session);
        fixture.stop_and_copy("earlier");
        (0..3).for_each(|i| fixture.cluster.up(i));
        write(&fixture.cluster, KEYS / 2..KEYS, &mut fixture.session);
        wait_for_all_data(&fixture.cluster, &fixture.session);
        fixture.stop_and_copy("full");
        fixture
    }

    fn stop_and_copy(&mut self, name: &str) {
        for i in 0..3 {
            self.cluster.down(i);
            copy(&self.cluster.configs[i].data_dir, &self.copy_of(name, i));
        }
    }

    fn copy_of(&self, name: &str, member: usize) -> PathBuf {
        self.cluster.directory.path().join(format!("{name}-{member}"))
    }

    fn run(&mut self, case: &Case, rng: &mut Rng) {
        self.cluster.lines.lock().expect("no panic").clear();
        for (i, config) in self.cluster.configs.iter().enumerate() {
            fs::remove_dir_all(&config.data_dir).expect("removed");
            copy(&self.copy_of("full", i), &config.data_dir);
        }
        if case.is_running {
            (0..3).for_each(|i| self.cluster.up(i));
            wait_for_all_data(&self.cluster, &self.session);
        }
        case.victims.iter().for_each(|victim| self.inject(case.fault, case.target, *victim, rng));
        for i in 0..3 {
            if case.is_running {
                verify(&self.cluster.endpoint(i));
            } else if let Err(error) = self.cluster.try_up(i) {
                assert!(case.may_need_operator() && case.victims.contains(&i), "{error}");
            }
        }
        if case.damages_again {
            std::thread::sleep(Duration::from_millis(rng.below(40)));
            let fault = Fault::ALL[rng.below(8) as usize];
            let target = Target::ALL[rng.below(3) as usize];
            self.inject(fault, target, case.victims[0], rng);
        }
        if case.may_need_operator() {
            self.check_survivors(case);
        } else {
            self.check_repair();
        }
    }

    fn inject(&mut self, fault: Fault, target: Target, victim: usize, rng: &mut Rng) {
        let source = match fault {
            Fault::Stale => self.copy_of("earlier", victim),
            _ => self.copy_of("full", (victim + 1) % 3),
        };
        let changed = fault.inject(target, &self.cluster.configs[victim].data_dir, &source, rng);
        self.damages += u64::from(changed.unwrap_or(false));
    }

    fn check_repair(&mut self) {
        let endpoints = [0, 1, 2].map(|i| self.cluster.endpoint(i));
        put_surely(&endpoints[0], "later", "kept");
        wait_for_all_data(&self.cluster, &self.session);
        let targets = endpoints.each_ref().map(|endpoint| until("the checks begin", || verify(endpoint)));
        for (endpoint, targets) in endpoints.iter().zip(targets) {
            let is_done = |now: &Value| {
                let mut counters = targets.as_object().expect("counters").iter();
                counters.all(|(name, target)| now[name].as_u64() >= target.as_u64())
                    && now["repairing"] == false
                    && now["agrees"] == true
            };
            until("the member is checked and repaired", || integrity(endpoint).filter(is_done));
            assert_eq!(get_surely(endpoint, "later").as_deref(), Some("kept"));
        }
        wait_for_all_data(&self.cluster, &self.session);
        assert!(!self.cluster.has_logged("differs from"), "damage was copied or applied");
        for i in 0..3 {
            self.cluster.down(i);
            let verified = synod_server::verify_directory(&self.cluster.configs[i].data_dir, &mut |_, _| {});
            assert_eq!(verified.expect("it is checked").problems, [""; 0]);
        }
    }

    /// Checks that an intact majority serves, and that the others give right answers or none.
    fn check_survivors(&mut self, case: &Case) {
        std::thread::scope(|scope| {
            for i in 0..3 {
                let endpoint = self.cluster.endpoint(i);
                let session = &self.session;
                let must_serve = case.victims.len() == 1 && case.victims != [i];
                scope.spawn(move || {
                    until("the majority serves", || {
                        read_all(&endpoint, session).or((!must_serve).then_some(()))
                    });
                    std::thread::sleep(Duration::from_millis(400));
                    read_all(&endpoint, session);
                });
            }
        });
        for server in self.cluster.servers.iter_mut().filter_map(Option::take) {
            let error = server.stop().err().map(|error| error.to_string());
            assert!(error.as_ref().is_none_or(|error| error.contains("synod member replace")), "{error:?}");
        }
    }
}
