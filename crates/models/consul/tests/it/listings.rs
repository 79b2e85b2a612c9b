//! Lists that are read in parts.

use super::blocking::change;
use super::*;
use std::collections::BTreeSet;
use std::iter::repeat_with;
use synod_consul::api::ListEncoder;
use synod_consul::{ConsulView, Limits, ListReader, Listing};

/// A request for each form of a list.
const TARGETS: [&str; 16] = [
    "kv/?recurse",
    "kv/a?keys",
    "kv/?keys&separator=b",
    "session/list",
    "catalog/nodes",
    "catalog/node/m",
    "catalog/node-services/n",
    "catalog/services",
    "catalog/service/s?tag=a",
    "health/service/s",
    "health/checks/t",
    "health/state/critical",
    "agent/members",
    "agent/services",
    "agent/service/x",
    "agent/checks",
];

fn read_part(
    view: &ConsulView,
    query: &Query,
    reader: &mut ListReader,
    limits: Limits,
    records: u64,
) -> Option<Answer> {
    let listing = Listing::of(query).expect("it lists records");
    view.read_part(&listing, reader, limits, records).unwrap().map(Result::unwrap)
}

#[test]
fn overlapping_lists_each_see_the_state_of_their_view() {
    let queries = [
        Query::Tree("".into()),
        Query::Keys { prefix: "".into(), separator: "b".into() },
        Query::Sessions,
        Query::Nodes,
        Query::Agents,
        Query::Services,
        Query::NodeServices("m".into()),
        Query::Health("s".into()),
        Query::Checks,
    ];
    let mut member = Member::new();
    let mut reads = queries.each_ref().map(|_| None);
    let mut random = 1;
    let mut outdated = 0;
    for _ in 0..600 {
        for (query, read) in queries.iter().zip(&mut reads) {
            let (view, reader, expected) =
                read.get_or_insert_with(|| (member.consul.view(), ListReader::default(), member.read(query)));
            if let Some(answer) = read_part(view, query, reader, member.limits, 1) {
                assert_eq!(answer, *expected, "{query:?}");
                outdated += usize::from(answer != member.read(query));
                *read = None;
            }
        }
        (0..3).for_each(|_| change(&mut member, &mut random, false));
    }
    assert!(outdated > 100);
}

#[test]
fn a_list_of_folders_neither_counts_nor_visits_their_contents() {
    let mut member = Member::new();
    (0..1_000).for_each(|key| drop(member.put(&format!("kv/top/{}/{key}", key % 2), "")));
    member.put("kv/top/00", "");
    member.limits.records_max = 3;
    assert_eq!(member.get("kv/top/?keys&separator=/"), json!(["top/0/", "top/00", "top/1/"]));
    let query = Query::Keys { prefix: "top/".into(), separator: "/".into() };
    assert!(
        read_part(&member.consul.view(), &query, &mut ListReader::default(), member.limits, 100).is_some()
    );
}

#[test]
fn the_separator_has_two_spellings_and_the_empty_root_exists() {
    let mut member = Member::new();
    assert_eq!(member.call("GET kv/?keys", ""), (200, json!([])));
    assert_eq!(member.call("GET kv/a?keys", "").0, 404);
    member.put("kv/a/b", "");
    assert_eq!(member.get("kv/?keys&seperator=/"), json!(["a/"]));
}

#[test]
fn a_list_has_the_same_response_and_index_if_its_parts_are_encoded_or_dropped() {
    let mut member = Member::new();
    let mut random = 1;
    let mut bodies = BTreeSet::new();
    for _ in 0..100 {
        (0..3).for_each(|_| change(&mut member, &mut random, false));
        for target in TARGETS {
            let Ok(Action::Read(read, view)) = member.action(&format!("GET {target}"), Bytes::new()) else {
                panic!("{target} is a read");
            };
            let state = member.consul.view();
            let whole = member.read(&read.query);

            let mut reader = ListReader::default();
            let mut encoder = ListEncoder::default();
            let mut body = Vec::new();
            let last = loop {
                match read_part(&state, &read.query, &mut reader, member.limits, 1) {
                    Some(last) => break last,
                    None => body.extend(encoder.push(&view, &reader.take_items())),
                }
            };
            body.extend(encoder.push(&view, &last.items));
            let end = encoder.finish(&view);
            body.extend(&end.body);
            assert_eq!(Reply { body: body.clone().into(), ..end }, view.reply(&Ok(whole.items)), "{target}");
            bodies.insert(body);

            let mut reader = ListReader::default();
            reader.keep_only_index();
            let mut parts = repeat_with(|| read_part(&state, &read.query, &mut reader, member.limits, 1));
            assert_eq!(parts.find_map(|part| part), Some(Answer { items: Vec::new(), ..whole }), "{target}");
        }
    }
    assert!(bodies.len() > 100);
}
