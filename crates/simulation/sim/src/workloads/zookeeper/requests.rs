//! Random requests on a few nodes, and the replies that reads must get.

use super::imports;
use super::ledger::{State, children};
use crate::script::dice::pick;
use bytes::Bytes;
use synod_protocols::Rng;
use synod_zookeeper::protocol::{ANY_VERSION, Create, CreateForm, ErrorCode, Request, Response, SessionId};

/// Nodes that are not each other's parents.
const LEAVES: [&str; 3] = ["/a/x", "/a/y", "/b"];
const PATHS: [&str; 5] = ["/", "/a", "/a/x", "/a/y", "/b"];
/// Kind of a watch that stands for all kinds.
const ANY_WATCH: i32 = 3;

pub(super) fn any(rng: &mut Rng) -> Request {
    let is_imported = rng.chance(1, 6);
    let path = pick(rng, if is_imported { &imports::PATHS[..] } else { &PATHS }).to_owned();
    let watch = rng.chance(2, 3);
    match rng.below(40) {
        0..4 => Request::Exists { path, watch },
        4..10 => Request::GetData { path, watch },
        10..14 => Request::GetChildren { path, watch, with_stat: true },
        14..18 => Request::Sync { path },
        18 => Request::AddWatch { path, mode: rng.below(2) as i32 },
        19 | 20 => Request::RemoveWatches { path, kind: ANY_WATCH },
        21 => Request::GetEphemerals { prefix: path },
        22 => Request::Create(Create::new("/a/s", Bytes::new(), Create::EPHEMERAL_SEQUENTIAL)),
        23..26 => {
            let first = rng.below(2) as usize;
            Request::Multi(LEAVES[first..first + 2].iter().map(|path| write(rng, path)).collect())
        }
        26 if is_imported => Request::Create(Create::new(imports::ROOT, Bytes::new(), Create::PERSISTENT)),
        // This makes room for the next import.
        _ if is_imported => Request::Delete { path, version: ANY_VERSION },
        _ => write(rng, &path),
    }
}

/// Returns requests that watch a node once, and then delete it twice. Single random requests rarely do that
/// on one connection.
pub(super) fn repeated_deletion(rng: &mut Rng) -> [Request; 5] {
    let path = pick(rng, &LEAVES).to_owned();
    let create = Request::Create(Create::new(&path, Bytes::new(), Create::PERSISTENT));
    let delete = Request::Delete { path: path.clone(), version: ANY_VERSION };
    let watch = Request::GetChildren { path, watch: true, with_stat: true };
    [create.clone(), watch, delete.clone(), create, delete]
}

fn write(rng: &mut Rng, path: &str) -> Request {
    // Long data is stored apart from its node.
    let data = Bytes::from(rng.next().to_le_bytes().repeat(if rng.chance(1, 30) { 70 } else { 1 }));
    let version = if rng.chance(1, 8) { 0 } else { ANY_VERSION };
    match rng.below(10) {
        0..2 => Request::Delete { path: path.to_owned(), version },
        2..4 if LEAVES.contains(&path) => Request::Create(Create::new(path, data, Create::EPHEMERAL)),
        2..5 => Request::Create(Create::new(path, data, Create::PERSISTENT)),
        5 => Request::Create(Create { form: CreateForm::Ttl(200), ..Create::new(path, data, Create::TTL) }),
        _ => Request::SetData { path: path.to_owned(), data: Some(data), version },
    }
}

/// Returns the reply to a read of a state, or `None` if the request reads no nodes.
pub(super) fn read(
    state: &State,
    session: SessionId,
    request: &Request,
) -> Option<Result<Response, ErrorCode>> {
    let node = |path: &str| state.get(path).ok_or(ErrorCode::NO_NODE);
    Some(match request {
        Request::Exists { path, .. } => node(path).map(|node| Response::Stat(node.stat)),
        Request::GetData { path, .. } => node(path).map(|node| Response::Data(node.data.clone(), node.stat)),
        Request::GetChildren { path, .. } => {
            node(path).map(|node| Response::Children(children(state, path), Some(node.stat)))
        }
        Request::GetEphemerals { prefix } => {
            let own = state
                .values()
                .filter(|node| node.stat.ephemeral_owner == session && node.path.starts_with(prefix));
            Ok(Response::Ephemerals(own.map(|node| node.path.clone()).collect()))
        }
        _ => return None,
    })
}
