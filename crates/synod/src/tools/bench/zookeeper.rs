//! The nodes of a benchmark of ZooKeeper's protocol, in which a put cannot create its key.

use crate::common::arguments::Login;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use crate::common::zookeeper::Session;
use bytes::Bytes;
use std::io;
use std::time::Duration;
use synod_bench::Options;
use synod_protocols::rng::Rng;
use synod_zookeeper::protocol::{ANY_VERSION, Create, ErrorCode, Request, Response};

/// Approximate size of one multi, and of a creation in it without key and value, in bytes.
const MULTI_BYTES: usize = 64 << 10;
const CREATE_BYTES: usize = 50;
/// Number of multis in progress.
const PIPELINED: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the node of the prefix, and one for each key.
pub(super) fn create_nodes(options: &Options, login: &Login) -> Done {
    options.check().map_err(super::not_run)?;
    let mut rng = Rng::new(options.seed);
    let creations = [parent(options)].into_iter().chain(paths(options)).map(|path| {
        let data: Bytes = (0..options.value_bytes).map(|_| rng.next() as u8).collect();
        Request::Create(Create::new(&path, data, Create::PERSISTENT))
    });
    block_on(apply(options, login, creations)).map_err(|why| {
        Failure::Unreachable(format!(
            "Cannot create the nodes below {} ({why}). Check --user and the ZooKeeper ports in --endpoints.",
            parent(options)
        ))
    })
}

pub(super) fn delete_nodes(options: &Options, login: &Login) -> Done {
    let deletions =
        paths(options).chain([parent(options)]).map(|path| Request::Delete { path, version: ANY_VERSION });
    block_on(apply(options, login, deletions))
        .map_err(|why| Failure::Unreachable(format!("Cannot delete the nodes ({why}).")))
}

pub(super) fn parent(options: &Options) -> String {
    format!("/{}", options.key_prefix.trim_end_matches('/'))
}

fn paths(options: &Options) -> impl Iterator<Item = String> {
    let digits = options.key_bytes - options.key_prefix.len();
    (0..options.key_space).map(move |number| format!("/{}{number:0digits$}", options.key_prefix))
}

async fn apply(
    options: &Options,
    login: &Login,
    mut writes: impl Iterator<Item = Request>,
) -> io::Result<()> {
    let mut session = Session::open(&options.endpoints[0], TIMEOUT).await?;
    session.authenticate(login).await?;
    let progress = Progress::new(options.key_space + 1, "nodes");
    let length = MULTI_BYTES.div_ceil(CREATE_BYTES + options.key_bytes + options.value_bytes);
    loop {
        let next: Vec<Request> = writes.by_ref().take(length * PIPELINED).collect();
        if next.is_empty() {
            session.close().await;
            return Ok(());
        }
        let multis: Vec<Request> = next.chunks(length).map(|part| Request::Multi(part.to_vec())).collect();
        for reply in session.pipeline(&multis).await? {
            let results = if let Ok(Response::Multi(results)) = reply { results } else { vec![reply] };
            if let Some(error) =
                results.into_iter().filter_map(Result::err).find(|error| *error != ErrorCode::OK)
            {
                return Err(io::Error::other(error.to_string()));
            }
        }
        progress.inc(next.len() as u64);
    }
}
