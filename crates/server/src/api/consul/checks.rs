//! Runs the HTTP and TCP checks of this member's node.
//!
//! A check lets a client make the member connect somewhere. So the member resolves each name once, compares
//! the address with the allowed networks, and connects to that address. Redirects are treated alike. It never
//! shows its own certificate.

use super::Host;
use super::lookups::Lookups;
use http::{StatusCode, Uri};
use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;
use synod_consul::{Command, HttpProbe, Probe, Query, Status};
use synod_http::client::{Answer, Connection, Request};
use synod_runtime::runtime::add;
use synod_runtime::task::spawn_local;
use synod_runtime::tls::{Client, ClientFiles, Protocol, Stream, outgoing};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of checks that run at once. Others wait.
const PROBES_MAX: usize = 256;
/// Maximum number of redirects. With more, the check is critical.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a body in the output, in bytes. A larger one is omitted.
const BODY_BYTES_MAX: usize = 4_096;
/// Minimum time between two writes that change only the output. Outputs often contain a time.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time between two reads of all checks.
const RELOAD_PAUSE: Duration = Duration::from_millis(200);
/// Ratio of that pause to the time of the read, so that many checks do not occupy the event loop.
const RELOAD_FACTOR: u32 = 10;

/// The result of a check, after its thresholds.
pub(crate) struct CheckResult {
    id: String,
    probe: Probe,
    status: Status,
    output: String,
    /// True if a change of only the output is stored too.
    is_output_due: bool,
}

type Attempt<T> = Result<T, Box<dyn Error>>;

/// The parts that all checks share.
struct Prober {
    host: Host,
    permits: Semaphore,
    lookups: Lookups,
}

/// The task of a check. It ends when this value is dropped.
struct Runner(Probe, JoinHandle<()>);

impl Drop for Runner {
    fn drop(&mut self) {
        self.1.abort();
    }
}

/// Keeps one task for each check, for as long as the member runs.
pub(super) async fn run(host: Host) {
    let prober = Rc::new(Prober { host, permits: Semaphore::new(PROBES_MAX), lookups: Lookups::new() });
    let host = &prober.host;
    let node = &prober.host.site().agent.node;
    let query = Query::NodeChecks(node.clone());
    let mut runners = BTreeMap::<String, Runner>::new();
    while !host.member.is_stopping() {
        let began = Instant::now();
        let Ok(checks) = host.with_state(|consul| consul.probes(node)) else {
            sleep(RELOAD_PAUSE).await;
            continue;
        };
        runners.retain(|id, runner| checks.get(id) == Some(&runner.0));
        for (id, probe) in checks {
            runners
                .entry(id.clone())
                .or_insert_with(|| Runner(probe.clone(), spawn_local(repeat(Rc::clone(&prober), id, probe))));
        }
        tokio::join!(host.changed(&query), sleep(RELOAD_PAUSE.max(began.elapsed() * RELOAD_FACTOR)));
    }
}

async fn repeat(prober: Rc<Prober>, id: String, probe: Probe) {
    let Prober { host, permits, .. } = &*prober;
    let Probe::Connect { target, http, interval_ms, timeout_ms, thresholds } = &probe else { return };
    let limit = Duration::from_millis(*timeout_ms);
    let mut successes = 0;
    let mut failures = 0;
    let mut next_output = Instant::now();
    loop {
        let permit = permits.acquire().await;
        let result = timeout(limit, Box::pin(attempt(&prober, target, http.as_ref()))).await;
        drop(permit);
        add(&host.shared.probes, 1);
        let result = result.unwrap_or_else(|_| Err(format!("no answer within {limit:?}").into()));
        let (status, output) = result.unwrap_or_else(|why| (Status::Critical, why.to_string()));
        (successes, failures) =
            if status == Status::Critical { (0, failures + 1) } else { (successes + 1, 0) };
        if successes >= thresholds.successes.max(1) || failures >= thresholds.failures.max(1) {
            let is_output_due = Instant::now() >= next_output;
            let result = CheckResult { id: id.clone(), probe: probe.clone(), status, output, is_output_due };
            // After a failure, the next run finds the same difference.
            if record(host, result).await {
                next_output = Instant::now() + OUTPUT_INTERVAL;
            }
        }
        sleep(Duration::from_millis(*interval_ms)).await;
    }
}

/// Stores a result if it differs from the stored one. Returns true if it has done so.
pub(super) async fn record(host: &Host, result: CheckResult) -> bool {
    let CheckResult { id, probe, status, output, is_output_due } = result;
    let node = host.site().agent.node.clone();
    let Ok(Some(old)) = host.with_state(|consul| consul.check(&node, &id)) else { return false };
    let differs = old.status != status || old.output.is_empty() || old.output != output && is_output_due;
    let update = Command::UpdateCheck { node, id, status, output, probe: Some(probe) };
    differs && matches!(host.propose(update).await, Ok(Ok(_)))
}

/// Runs a check once. The output omits the URL, which may contain a secret.
async fn attempt(prober: &Prober, target: &str, http: Option<&HttpProbe>) -> Attempt<(Status, String)> {
    let Some(mut http) = http.cloned() else {
        connect(prober, target).await?;
        return Ok((Status::Passing, format!("TCP connect {target}: Success")));
    };
    let mut url: Uri = target.parse()?;
    for _ in 0..=REDIRECTS_MAX {
        let answer = fetch(prober, &url, &http).await?;
        let follows = http.follows_redirects && answer.status.is_redirection();
        let Some(location) = answer.header("location").filter(|_| follows) else {
            let status = match answer.status {
                status if status.is_success() => Status::Passing,
                StatusCode::TOO_MANY_REQUESTS => Status::Warning,
                _ => Status::Critical,
            };
            let body = String::from_utf8_lossy(&answer.body);
            return Ok((status, format!("HTTP {}: {} Output: {body}", http.method, answer.status)));
        };
        let next = resolve(&url, location)?;
        if (next.scheme(), next.authority()) != (url.scheme(), url.authority()) {
            (http.headers, http.server_name) = Default::default();
        }
        if answer.status < StatusCode::TEMPORARY_REDIRECT {
            (http.method, http.body) = ("GET".to_owned(), String::new());
        }
        url = next;
    }
    Err(format!("more than {REDIRECTS_MAX} redirects").into())
}

async fn fetch(prober: &Prober, url: &Uri, http: &HttpProbe) -> Attempt<Answer> {
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err("the URL must begin with http:// or https://".into());
    };
    if authority.as_str().contains('@') {
        return Err("the URL has a login: send it in the header Authorization".into());
    }
    let host = authority.host();
    let has_tls = scheme == "https";
    let port = authority.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
    let socket = connect(prober, &format!("{host}:{port}")).await?;
    let stream = if has_tls {
        let client = match http.skips_verification {
            true => Client::new(&ClientFiles { skip_verification: true, ..ClientFiles::default() })?.into(),
            false => outgoing::client(false)?,
        };
        let name =
            if http.server_name.is_empty() { host.trim_matches(['[', ']']) } else { &http.server_name };
        client.connect(name, socket, Protocol::Http1).await?
    } else {
        Stream::Plain(socket)
    };
    let headers = http.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let (hosts, headers): (Vec<_>, Vec<_>) = headers.partition(|(name, _)| name.eq_ignore_ascii_case("host"));
    let path = url.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let request = Request {
        method: &http.method.parse()?,
        path: &path,
        headers: &headers,
        body: &http.body.clone().into(),
    };
    let connection =
        Connection::new(stream, hosts.first().map_or(authority.as_str(), |(_, host)| host)).await?;
    Ok(connection.ask_for_any_size(&request, BODY_BYTES_MAX).await?.0)
}

async fn connect(prober: &Prober, target: &str) -> Attempt<TcpStream> {
    let failed = |why: String| format!("cannot connect to {target}: {why}");
    let config = &prober.host.member.config;
    let addresses = prober.lookups.addresses(target).await.map_err(failed)?;
    let allowed: Vec<_> =
        addresses.into_iter().filter(|address| config.allows_check_of(address.ip())).collect();
    if allowed.is_empty() {
        return Err(format!("{target} is outside the allowed networks: see --consul-check-networks").into());
    }
    Ok(TcpStream::connect(&allowed[..]).await.map_err(|error| failed(error.to_string()))?)
}

/// Returns the URL to which a header `Location` refers.
fn resolve(base: &Uri, location: &str) -> Attempt<Uri> {
    let scheme = base.scheme_str().unwrap_or_default();
    let origin = format!("{scheme}://{}", base.authority().map_or("", |authority| authority.as_str()));
    let before = match location.as_bytes() {
        _ if location.starts_with("http://") || location.starts_with("https://") => String::new(),
        [b'/', b'/', ..] => format!("{scheme}:"),
        [b'/', ..] => origin,
        [b'?', ..] => origin + base.path(),
        _ => origin + base.path().trim_end_matches(|c| c != '/'),
    };
    Ok((before + location).parse()?)
}
