//! `GET /history`: samples of this member's main figures for the last hour. They are kept in memory.

use crate::host::health::disk_bytes;
use crate::host::{Runtime, services};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use synod_api::monitoring::{Alarm, History, Sample};
use synod_runtime::metrics::Histogram;
use synod_runtime::os::{clock, resident_bytes};
use synod_runtime::tls;
use synod_service::member::SpaceLimit;
use synod_service::member::health::CertificateFile;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Interval between two samples.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of samples. Older ones are dropped.
const SAMPLES_MAX: usize = 720;
/// Number of samples after which the certificates are read again.
const CERTIFICATE_SAMPLES: usize = 12;

#[derive(Default)]
pub(in crate::host) struct Recorder {
    samples: VecDeque<Sample>,
    /// Size of the state, as it was last read from its files.
    pub state_bytes: u64,
    pub certificates: Vec<CertificateFile>,
}

/// Counters since the start, in the order of the fields of [`Sample`].
struct Totals {
    at: Instant,
    counts: [u64; 4],
    times: [Histogram; 3],
    cpu: Duration,
}

impl Recorder {
    pub(super) fn latest(&self) -> Option<Sample> {
        self.samples.back().cloned()
    }
}

pub(super) fn since(member: &Runtime, time_ms: i64) -> History {
    let samples = &member.service().http.history.samples;
    History { samples: samples.iter().filter(|sample| sample.time_ms > time_ms).cloned().collect() }
}

/// Takes samples for as long as the member runs.
pub(super) async fn record(member: Rc<Runtime>) {
    let mut before = Totals::of(&member);
    member.service_mut().http.history.state_bytes = disk_bytes(&member).0;
    loop {
        let certificates = certificates(&member).await;
        member.service_mut().http.history.certificates = certificates;
        for _ in 0..CERTIFICATE_SAMPLES {
            sleep(INTERVAL).await;
            let now = Totals::of(&member);
            let sample = now.sample(&before, &member);
            before = now;

            let history = &mut member.service_mut().http.history;
            if history.samples.len() == SAMPLES_MAX {
                history.samples.pop_front();
            }
            history.state_bytes = sample.state_bytes;
            history.samples.push_back(sample);
        }
    }
}

/// Returns the alarms that concern this member.
pub(super) fn alarms(member: &Runtime) -> Vec<Alarm> {
    let alarms = [
        (Alarm::Disk, crate::host::kernel(member).space.disk.is_low),
        (
            Alarm::Quota,
            crate::host::kernel(member).space.limit().is_some_and(|it| it != SpaceLimit::DiskReserve),
        ),
        (Alarm::Corrupt, crate::host::integrity::has_alarm(member)),
    ];
    alarms.into_iter().filter_map(|(name, is_raised)| is_raised.then_some(name)).collect()
}

/// Returns the time in microseconds since 1970.
pub(super) fn wall_micros() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64
}

impl Totals {
    fn of(member: &Runtime) -> Totals {
        let requests = services(member).activity.totals();
        let counters = &member.counters;
        Totals {
            at: Instant::now(),
            counts: [requests.reads, requests.writes, requests.failures, member.status().syncs],
            times: [&counters.read_times, &counters.command_times, &counters.disk_times]
                .map(Histogram::clone),
            cpu: clock::processor_time(),
        }
    }

    fn sample(&self, before: &Totals, member: &Runtime) -> Sample {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |i: usize| {
            (self.counts[i].saturating_sub(before.counts[i]) as f64 * 10.0 / seconds).round() / 10.0
        };
        let micros =
            |i: usize| Some(self.times[i].since(&before.times[i])?.map(|time| time.as_micros() as u64));
        let [reads, writes, failures, syncs] = std::array::from_fn(rate);
        let [read_us, write_us, sync_us] = std::array::from_fn(micros);
        let time_ms = wall_micros() / 1_000;
        let state_bytes = disk_bytes(member).0;
        let alarms = alarms(member);
        let keys = member.state().store().key_count();
        Sample {
            time_ms,
            reads,
            writes,
            failures,
            syncs,
            read_us,
            write_us,
            sync_us,
            cpu: (self.cpu.saturating_sub(before.cpu).as_secs_f64() * 1e3 / seconds).round() / 1e3,
            memory_bytes: resident_bytes(),
            state_bytes,
            keys,
            alarms,
        }
    }
}

async fn certificates(member: &Runtime) -> Vec<CertificateFile> {
    let ports = [
        (member.config.client_transport_security.clone(), "cert-file", "trusted-ca-file"),
        (member.config.peer_transport_security.clone(), "peer-cert-file", "peer-trusted-ca-file"),
    ];
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let read = move || {
        let mut files = Vec::new();
        for (security, chain_option, authority_option) in ports {
            let chain = security.cert_file.as_deref();
            if let Some(path) = chain {
                files.push(CertificateFile { option: chain_option, validity: tls::chain_validity(path) });
            }
            if let Some(path) = &security.trusted_ca_file {
                let validity = tls::authority_validity(path, chain, now);
                files.push(CertificateFile { option: authority_option, validity });
            }
        }
        files
    };
    spawn_blocking(read).await.unwrap_or_default()
}
