//! Metrics of scrubbing, repairs and comparisons.

use crate::engine::InFiles;
use crate::host::{Runtime, integrity};
use synod_runtime::metrics::MetricType::{Counter, Gauge};
use synod_runtime::metrics::Metrics;

pub(super) fn write(member: &Runtime, out: &mut Metrics) {
    let state = member.state().files().scrub_status();
    let log = crate::host::integrity::log_scrub(member);
    let repairing = (member.repair_status().is_running.into(), log.is_repairing.into());
    for (name, kind, help, (of_state, of_logs)) in [
        ("synod_scrub_passes_total", Counter, "Complete scrubbing passes.", (state.passes, log.passes)),
        (
            "synod_scrub_bytes_total",
            Counter,
            "Bytes read by scrubbing.",
            (state.bytes_total, log.bytes_total),
        ),
        ("synod_scrub_pass_bytes", Gauge, "Size of the latest pass.", (state.pass_bytes, log.pass_bytes)),
        (
            "synod_scrub_pass_done_bytes",
            Gauge,
            "Part of the latest pass that is done.",
            (state.pass_bytes_done, log.pass_bytes_done),
        ),
        ("synod_repairs_total", Counter, "Completed repairs of damaged data.", integrity::repairs(member)),
        ("synod_repairing", Gauge, "1 while this member repairs damaged data.", repairing),
    ] {
        out.describe(name, kind, help);
        out.sample(name, &[("files", "state")], of_state);
        out.sample(name, &[("files", "logs")], of_logs);
    }
    let comparison = member.comparison();
    out.gauge("synod_comparison_index", "Log index of the latest comparison of states.", comparison.index.0);
    out.flag(
        "synod_corrupt_alarm",
        "1 if the states differ and no majority agrees, or a repair finds no intact copy.",
        integrity::has_alarm(member),
    );
}
