//! Imports of the whole tree, and of subtrees beside running clients.

use crate::member::*;
use synod_replica::model::DataModel;
use synod_zookeeper::protocol::*;
use synod_zookeeper::{Applied, Command, ImportError, ImportProgress, ImportStep, Node, is_within};

const FINISH: ImportStep = ImportStep::Finish { zxid: Zxid(1 << 40) };

/// Repeats a step until it is complete, with a restart after each part. Returns the number of parts.
fn import(member: &mut Member, id: u64, step: &ImportStep) -> Result<usize, ImportError> {
    for parts in 1.. {
        let command = Command::Import { id, users_revision: None, step: step.clone() };
        let Applied::Import(result) = member.apply(command.to_log()) else { break };
        if result? == ImportProgress::Done {
            return Ok(parts);
        }
        member.tree.reload().expect("a readable state");
    }
    panic!("a step is answered in kind")
}

fn subtree(member: &Member, root: &str) -> Vec<Node> {
    let all = member.tree.all_nodes().expect("a readable state").into_iter();
    all.filter(|node| is_within(&node.path, root) && !is_within(&node.path, "/zookeeper")).collect()
}

/// Begins an import, and sends the nodes twice. Returns them.
fn stage(member: &mut Member, id: u64, root: &str, writes: &[Request]) -> Vec<Node> {
    let mut source = Member::new();
    let writer = source.connect();
    source.run(writer, writes);
    let nodes = subtree(&source, root);
    let steps = [ImportStep::Begin { root: root.into() }, ImportStep::Nodes { nodes: nodes.clone() }];
    steps.iter().chain(&steps).for_each(|step| _ = import(member, id, step).expect("accepted"));
    nodes
}

fn creations(paths: &[&str]) -> Vec<Request> {
    paths.iter().map(|path| create(path, 0)).collect()
}

#[test]
fn an_import_keeps_stats_and_counters_and_replaces_only_an_unfinished_one() {
    let mut copy = Member::new();
    stage(&mut copy, 1, "/", &creations(&["/stray"]));
    let writes = [create("/a", 0), create("/a/b", 0), create("/a/c", 0), delete("/a/b"), set("/a/c", "1")];
    let nodes = stage(&mut copy, 2, "/", &writes);
    assert_eq!(copy.resume(SessionId(0), Zxid(0)).1, None);
    assert_eq!(import(&mut copy, 1, &FINISH), Err(ImportError::NotRunning));
    assert_eq!(import(&mut copy, 2, &FINISH), Ok(1));
    assert_eq!(import(&mut copy, 2, &ImportStep::Abort), Err(ImportError::NotRunning));
    assert_eq!(import(&mut copy, 3, &ImportStep::Begin { root: "/".into() }), Err(ImportError::NotEmpty));
    assert_eq!((subtree(&copy, "/"), copy.tree.node_count()), (nodes, 6));
    let (id, _) = copy.resume(SessionId(0), Zxid(1 << 40));
    assert_eq!(copy.run(id, &[create("/a/", Create::SEQUENTIAL)]), ["/a/0000000002"]);
}

#[test]
fn a_subtree_appears_at_once_and_only_its_own_watchers_reconnect() {
    let mut member = Member::new();
    let [other, inside, above] = [(); 3].map(|()| member.connect());
    let watch = |path: &str| Request::Exists { path: path.into(), watch: true };
    let children = Request::GetChildren { path: "/p".into(), watch: true, with_stat: false };
    member.run(other, &[create("/p", 0), children, watch("/p/ab")]);
    member.run(inside, &[watch("/p/a/b")]);
    member.run(above, &[watch_all()]);

    let nodes = stage(&mut member, 1, "/p/a", &creations(&["/p", "/p/a", "/p/a/b"]));
    let count = Request::CountDescendants { path: "/p".into() };
    let replies = member.run(other, &[get("/p/a/b"), list("/p"), create("/p/a", 0), count]);
    assert_eq!(replies, ["no node", "", "not authorised", "0"]);

    import(&mut member, 1, &FINISH).expect("finished");
    member.wait_ms(1);
    assert_eq!(member.run(other, &[list("/p/a")]), ["Children /p", "b"]);
    assert!(member.closed.keys().eq(&[inside, above]));
    assert_eq!(subtree(&member, "/p/a"), nodes);
}

#[test]
fn a_watch_on_a_deleted_node_fires_although_an_older_one_was_imported_in_its_place() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create("/a", 0), set("/a", "1")]);
    let watches = SetWatches { zxid: member.tree.zxid(), data: vec!["/a".into()], ..Default::default() };
    member.run(id, &[delete("/a")]);
    stage(&mut member, 1, "/a", &creations(&["/a"]));
    import(&mut member, 1, &FINISH).expect("finished");
    assert_eq!(member.run(id, &[Request::SetWatches(watches)]), ["Data /a", "ok"]);
}

#[test]
fn an_abort_removes_a_large_subtree_in_parts_and_nothing_else() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &creations(&["/a-", "/a-/b", "/ab", "/ab/c"]));
    let state = |member: &Member| (subtree(member, "/"), member.tree.node_count(), member.tree.data_bytes());
    let before = state(&member);
    member.run(id, &[create("/ab/c/d", 0), set("/ab/c/d", "123"), delete("/ab/c/d")]);
    assert_eq!(member.tree.data_bytes(), before.2);

    let before = state(&member);
    let many = Request::Multi(vec![create("/a/b/", Create::SEQUENTIAL); 1_100]);
    stage(&mut member, 1, "/a", &[create("/a", 0), create("/a/b", 0), many]);
    assert!(import(&mut member, 1, &ImportStep::Abort).expect("aborted") > 3);
    assert_eq!(state(&member), before);
}

#[test]
fn a_subtree_needs_a_free_path_and_a_lasting_parent() {
    let mut member = Member::new();
    let id = member.connect();
    member.run(id, &[create("/p", 0), create("/e", Create::EPHEMERAL)]);
    for root in ["/p", "/e/a", "/missing/a", "/zookeeper/a", "/p/", ""] {
        let begun = import(&mut member, 1, &ImportStep::Begin { root: root.into() });
        assert!(matches!(begun, Err(ImportError::Node(..))), "{root}");
    }
    stage(&mut member, 1, "/p/a", &creations(&["/p", "/p/a"]));
    member.run(id, &[delete("/p")]);
    assert!(matches!(import(&mut member, 1, &FINISH), Err(ImportError::Node(..))));
}
