//! Lists that are read in parts.

use super::blocking::change;
use super::*;
use synod_consul::{ConsulView, Limits, ListReader, Listing};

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
