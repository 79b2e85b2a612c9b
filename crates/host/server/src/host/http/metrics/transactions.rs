//! Metrics of unfinished transactions and sagas. They are zero except on the leader.

use synod_keyspaces::transactions::Stats;
use synod_protocols::saga::Load;
use synod_runtime::metrics::{MetricType, Metrics};

pub(super) fn write(work: &Stats, out: &mut Metrics) {
    out.gauge("synod_transactions_waiting", "Transactions that wait for locks.", work.waiting);
    out.gauge(
        "synod_transactions_open",
        "Unfinished two-phase commits, and branches in doubt at keyspaces.",
        work.transactions,
    );
    out.gauge(
        "synod_transactions_oldest_seconds",
        "Age of the oldest open transaction, counted from when this leader learned of it.",
        work.oldest.as_secs_f64(),
    );
    out.gauge("synod_sagas_open", "Unfinished sagas.", work.sagas);
    let mut by_service = |name, help, value: fn(&Load) -> usize| {
        out.describe(name, MetricType::Gauge, help);
        work.services
            .iter()
            .for_each(|(service, load)| out.sample(name, &[("service", service)], value(load)));
    };
    by_service("synod_service_sagas_open", "Unfinished sagas with a step at the service.", |load| load.sagas);
    by_service("synod_service_calls", "Requests of sagas to the service in progress.", |load| load.calls);
    by_service(
        "synod_service_steps_stuck",
        "Steps at the service that are overdue or refused, and cannot be given up.",
        |load| load.stuck,
    );
}
