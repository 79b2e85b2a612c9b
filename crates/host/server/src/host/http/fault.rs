//! Fault injection with `POST /fault`: cuts and delays links, and damages files, if it is enabled.

use crate::config::parse_duration;
use crate::engine::InFiles;
use crate::host::{Runtime, tell};
use http::StatusCode;
use litemap::LiteMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use synod_api::monitoring::{Faults, FaultsInjected};
use synod_keyspaces::weak::host::WeakInput;
use synod_protocols::NodeId;
use synod_runtime::keys;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use synod_runtime::transport::FaultChange;
use synod_service::member::Input;
use synod_service::member::http::Response;
use tokio::time::{sleep, timeout};

/// Maximum delay of a link.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Time between a flipped bit and the scrubbing that finds it. An observer sees two steps then.
const SCRUB_DELAY: Duration = Duration::from_secs(1);
/// Interval at which a flush is checked for its end.
const FLUSH_POLL: Duration = Duration::from_millis(50);

pub(super) async fn inject(member: &Rc<Runtime>, request: &Faults) -> Response {
    if !member.config.fault_injection {
        return Response::text(
            StatusCode::NOT_FOUND,
            "fault injection is disabled on this member. Start it with --fault-injection, for tests only",
        );
    }
    match changes(member, request) {
        Ok(changes) => {
            for (peer, change) in changes {
                member.inject_fault(peer, change);
            }
            request.clock_ahead_ms.into_iter().for_each(|millis| member.set_clock_ahead(millis));
            if let Some(is_on) = request.withhold_weak_data {
                tell(member, Input::Weak(Box::new(WeakInput::WithholdData(is_on))));
            }
            request.cut_groups.into_iter().for_each(|is_cut| tell(member, Input::CutGroups(is_cut)));
        }
        Err(why) => return Response::text(StatusCode::BAD_REQUEST, &why),
    }
    if !request.flip_bit {
        return Response::json(StatusCode::OK, FaultsInjected { ok: true, file: None, offset: None });
    }
    match flip_bit(member).await {
        Ok((file, offset)) => Response::json(
            StatusCode::OK,
            FaultsInjected { ok: true, file: Some(file), offset: Some(offset) },
        ),
        Err(why) => Response::text(StatusCode::CONFLICT, &format!("no bit was flipped: {why}")),
    }
}

/// Flips a random bit in a file of the state, and begins to scrub soon. Returns the file and the offset.
async fn flip_bit(member: &Rc<Runtime>) -> io::Result<(String, u64)> {
    if member.members().len() == 1 {
        return Err(io::Error::other("this member has the only copy of the data. Add another member first"));
    }
    let random = u64::from_le_bytes(keys::random().map_err(|error| io::Error::other(error.to_string()))?);
    let paths = timeout(member.config.request_timeout, stored_files(member)).await??;
    let path = &paths[(random % paths.len() as u64) as usize];
    let file = File::options().read(true).write(true).open(path)?;
    let offset = random % file.metadata()?.len().max(1);
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ 1], offset)?;

    let name = path.strip_prefix(&member.config.data_dir).unwrap_or(path).display().to_string();
    member.events().disk(clock::now(), "rot");
    member.events().note(clock::now(), &format!("flipped a bit in byte {offset} of {name}"));
    let member = Rc::clone(member);
    spawn_local(async move {
        sleep(SCRUB_DELAY).await;
        member.state().files().scrub_now();
    });
    Ok((name, offset))
}

/// Returns the state's files. A young state is only in memory, and is stored first.
async fn stored_files(member: &Runtime) -> io::Result<Vec<PathBuf>> {
    while member.is_state_trusted() {
        let names = member.state().files().names();
        if !names.is_empty() {
            return Ok(names.iter().map(|name| member.config.data_dir.join("state").join(name)).collect());
        }
        member.state_mut().files_mut().flush().map_err(io::Error::other)?;
        sleep(FLUSH_POLL).await;
    }
    Err(io::Error::other("the state is already damaged. Wait for its repair"))
}

/// Returns the requested changes for each peer.
fn changes(member: &Runtime, request: &Faults) -> Result<LiteMap<NodeId, FaultChange>, String> {
    let mut changes: LiteMap<NodeId, FaultChange> = LiteMap::new();
    let mut at = |name: &String, change: &dyn Fn(&mut FaultChange)| {
        let peer = member.peer_named(name);
        let peer = peer.ok_or_else(|| format!("{name:?} is not a peer of {}", member.config.name))?;
        change(changes.entry(peer).or_default());
        Ok::<(), String>(())
    };
    for name in &request.unblock {
        at(name, &|fault| (fault.block_in, fault.block_out) = (Some(false), Some(false)))?;
    }
    for name in &request.block {
        at(name, &|fault| (fault.block_in, fault.block_out) = (Some(true), Some(true)))?;
    }
    for name in &request.block_in {
        at(name, &|fault| fault.block_in = Some(true))?;
    }
    for name in &request.block_out {
        at(name, &|fault| fault.block_out = Some(true))?;
    }
    for (name, delay) in &request.delay {
        let delay = parse_duration(delay).map_err(|error| error.to_string())?;
        if delay > DELAY_MAX {
            return Err(format!("a delay of {delay:?} is too long: use at most {DELAY_MAX:?}"));
        }
        at(name, &|fault| fault.delay = Some(delay))?;
    }
    Ok(changes)
}
