//! The records for DNS, updated from the changes of instances.

use super::blocking::change;
use super::*;
use std::collections::BTreeSet;
use synod_consul::dns::{Directory, Records};

fn directory(member: &Member, service: &str, tag: Option<&str>) -> Directory {
    Directory::new(&member.read(&Query::Health(service.into())).items, tag, "dc1")
}

fn sorted(directory: &Directory) -> Records {
    let mut records = Records::clone(&directory.records());
    records.targets.sort();
    records.ipv4.sort();
    records.ipv6.sort();
    records
}

/// Registers an instance whose addresses and port other instances may have too.
fn register(member: &mut Member, number: u64) {
    let address = ["", "10.0.0.1", "10.0.0.2", "::1", "::2"][number as usize % 5];
    let service = json!({
        "ID": format!("i{}", number % 7), "Service": "S", "Address": address, "Port": number % 2,
        "Tags": ["a"],
    });
    member.put("catalog/register", json!({"Node": "N", "Address": "10.0.0.1", "Service": service}));
}

#[test]
fn an_updated_directory_equals_a_new_one() {
    let mut seen = BTreeSet::new();
    for seed in 0..6 {
        let mut member = Member::new();
        let mut random = seed;
        let tag = (seed % 2 == 0).then_some("a");
        let mut updated = directory(&member, "s", tag);
        for step in 0..300 {
            let since = member.consul.index();
            (0..=seed).for_each(|_| change(&mut member, &mut random, false));
            if step % 2 == 0 {
                register(&mut member, random >> 33);
            }
            let changes = member.consul.changed_instances("s", since, member.limits).expect("consistent");
            updated.update(changes.expect("they are recent"));

            let new = directory(&member, "s", tag);
            assert_eq!(sorted(&updated), sorted(&new), "seed {seed}, step {step}");
            assert_eq!(updated.bytes(), new.bytes());
            seen.insert(sorted(&new).targets);
        }
    }
    assert!(seen.len() > 100);
}

#[test]
fn changes_are_unknown_after_a_restart_or_thousands_of_others() {
    let mut member = Member::new();
    let count = |member: &Member, since| {
        member.consul.changed_instances("s", since, member.limits).expect("consistent").map(|all| all.len())
    };
    let first = member.consul.index();
    register(&mut member, 0);
    assert_eq!(count(&member, first), Some(1));
    member.restart();
    assert_eq!(count(&member, first), None);

    let second = member.consul.index();
    assert_eq!(count(&member, second), Some(0));
    (1..5_000).for_each(|number| register(&mut member, number));
    assert_eq!(count(&member, second), None);
}
