use crate::*;
use Mode::{Exclusive, Shared};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::time::Duration;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{Context, DataModel, SharedMap, Table, locks as mechanism};

fn map() -> SharedMap {
    SharedMap::new(AnyMap::new(MemoryState::default()))
}

fn request(mode: Mode) -> Claim {
    Claim {
        lock: "a:b".into(),
        mode,
        ttl_ms: 100,
        delay_ms: 50,
        label: String::new(),
        value: None,
        key: None,
    }
}

impl Locks {
    fn empty() -> Locks {
        Locks::open(map()).expect("it is empty")
    }

    /// Applies a command, and restarts from the map.
    fn run(&mut self, command: Command) -> Result<Option<Status>, Refusal> {
        let response = self.apply(&Context::default(), command.to_log()).expect("memory does not fail");
        self.commit().and_then(|()| self.reload()).expect("memory does not fail");
        response
    }

    fn queue(&mut self, mode: Mode) -> Owner {
        self.run(Command::Claim { claim: request(mode), queues: true }).ok().flatten().expect("a claim").id
    }

    fn attempt(&mut self, claim: Claim) -> Result<Option<Status>, Refusal> {
        self.run(Command::Claim { claim, queues: false })
    }

    fn release(&mut self, id: Owner) {
        assert_eq!(self.run(Command::Release { id: id.0, has_failed: false }), Ok(None));
    }

    fn expire(&mut self, lease: i64) {
        let leases = self.table().leases();
        let term = leases.term();
        let due = vec![(lease, leases.grant(lease).expect("a lease"))];
        assert_eq!(self.run(Command::Expire { term, due }), Ok(None));
    }

    fn sequencer(&self, id: Owner) -> Option<Sequencer> {
        self.status(id).expect("memory does not fail")?.sequencer
    }

    /// Returns the generation of each holder, and 0 for the others.
    fn generations<const N: usize>(&self, ids: [Owner; N]) -> [u64; N] {
        ids.map(|id| self.sequencer(id).map_or(0, |held| held.generation.0))
    }
}

#[test]
fn readers_share_a_generation_and_do_not_overtake_a_writer() {
    let mut locks = Locks::empty();
    let ids = [Shared, Shared, Exclusive, Shared, Shared].map(|mode| locks.queue(mode));
    assert_eq!(locks.generations(ids), [1, 1, 0, 0, 0]);
    assert_eq!(locks.attempt(request(Shared)), Err(Refusal::Held));
    for (id, expected) in ids.into_iter().zip([[0, 1, 0, 0, 0], [0, 0, 2, 0, 0], [0, 0, 0, 3, 3]]) {
        locks.release(id);
        assert_eq!(locks.generations(ids), expected);
    }
}

#[test]
fn a_lock_delay_follows_the_failure_of_a_holder_and_not_that_of_a_waiter() {
    let mut locks = Locks::empty();
    let ids = [Shared, Exclusive, Shared, Exclusive].map(|mode| locks.queue(mode));
    locks.expire(ids[1].0);
    assert_eq!(locks.generations(ids), [1, 0, 1, 0]);
    locks.expire(ids[0].0);
    locks.release(ids[2]);
    assert_eq!((locks.generations(ids), locks.attempt(request(Shared))), ([0; 4], Err(Refusal::Delayed)));
    locks.expire(-ids[0].0);
    assert_eq!(locks.generations(ids), [0, 0, 0, 2]);
}

#[test]
fn a_reader_beyond_the_limit_waits() {
    let mut locks = Locks::empty();
    let ids: Vec<Owner> = (0..=HOLDERS_MAX).map(|_| locks.queue(Shared)).collect();
    assert_eq!(locks.generations([ids[HOLDERS_MAX - 1], ids[HOLDERS_MAX]]), [1, 0]);
    locks.release(ids[0]);
    assert_eq!(locks.generations([ids[HOLDERS_MAX]]), [1]);
}

#[test]
fn only_the_unchanged_sequencer_of_a_holder_passes_the_guard() {
    let mut locks = Locks::empty();
    let [failed, held] = [Shared, Shared].map(|mode| locks.queue(mode)).map(|id| locks.sequencer(id));
    let failed = failed.expect("a holder");
    let held = held.expect("a holder");
    locks.expire(failed.claim.0);
    let guard = |sequencer: &Sequencer| locks.guard([&sequencer.guard()[..], b"\0put"].concat().into());
    assert_eq!(guard(&held), Ok(ControlFlow::Continue(Bytes::from("\0put"))));
    let forged = ["a:b:exclusive:1:2", "a:b:shared:2:2", "a:shared:1:2"].map(|text| text.parse());
    for stale in forged.into_iter().chain([Ok(failed)]) {
        assert_eq!(guard(&stale.expect("a sequencer")), Ok(ControlFlow::Break(Err(Refusal::Stale))));
    }
}

#[test]
fn a_repetition_gets_the_same_claim() {
    let mut locks = Locks::empty();
    let claim = Claim { key: Some("key".into()), ..request(Exclusive) };
    let first = locks.attempt(claim.clone()).expect("it is free");
    assert_eq!(locks.attempt(claim.clone()), Ok(first));
    assert_eq!(locks.attempt(Claim { mode: Shared, ..claim }), Err(Refusal::KeyReused));
}

#[test]
fn a_bump_ends_all_claims_and_waits_for_their_leases() {
    let mut locks = Locks::empty();
    let [holder, _] = [Exclusive; 2].map(|mode| locks.queue(mode));
    locks.skip_to(Generation(70)).expect("memory does not fail");
    assert_eq!(Vec::from_iter(locks.table().leases().iter()), [(-holder.0, Duration::from_millis(150))]);
    let next = locks.queue(Exclusive);
    locks.expire(-holder.0);
    assert_eq!(locks.generations([holder, next]), [0, 71]);
}

#[test]
fn the_lock_delay_of_many_locks_ends_in_parts() -> Result<(), Box<dyn std::error::Error>> {
    let mut table = Table::open(map(), b'L')?;
    for name in 0..300_u32 {
        assert!(mechanism::acquire(&mut table, &name.to_be_bytes(), Owner(7), Exclusive)?.is_ok());
    }
    mechanism::fail(&mut table, Owner(7), Duration::MAX)?;
    assert_eq!(table.leases().ttl(-7), Some(DELAY_MAX));
    mechanism::end_delay(&mut table, -7)?;
    assert_eq!(mechanism::list(&table, b"", 1)?[0].1.failed, [Owner(7)]);
    assert!(table.leases_mut().take_unfinished());
    mechanism::end_delay(&mut table, -7)?;
    assert!(mechanism::list(&table, b"", 1)?.is_empty() && table.leases().is_empty());
    Ok(())
}

#[test]
fn commands_have_the_documented_bytes() {
    let claim = Command::Claim { claim: request(Shared), queues: true };
    assert_eq!(claim.to_log(), b"\x80\x01\x03a:b\x01\x64\x32\0\0\0\x01"[..]);
    let sequencer: Sequencer = "a:shared:1:2".parse().expect("a sequencer");
    assert_eq!(sequencer.guard(), b"\x81a:shared:1:2\0"[..]);
}

#[test]
fn any_name_fits_into_a_header_and_new_kinds_need_the_second_version() {
    let long = "a".repeat(NAME_BYTES_MAX);
    for (name, version) in [("a%20b", 3), ("a:encoded", 3), ("a b", 4), ("Zürich\n%41:", 4), (&long, 4)] {
        let claim = Claim { lock: name.into(), ..request(Exclusive) };
        let command = Command::Claim { claim, queues: false };
        assert_eq!(Locks::required_version(&command.to_log()), Some(version), "{name}");

        let sequencer = Locks::empty().run(command).ok().flatten().and_then(|it| it.sequencer).expect("held");
        let text = sequencer.to_string();
        assert!(text.bytes().all(|byte| byte.is_ascii_graphic()), "{text}");
        assert_eq!(text.parse().as_ref(), Ok(&sequencer));
        assert_eq!(Locks::required_version(&sequencer.guard()), Some(version), "{name}");
    }
    assert_eq!(check_name("a\0b"), Err(Refusal::Name));
}
