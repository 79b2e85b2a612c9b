//! Metrics of groups, moves and clocks.

use crate::host::{Runtime, services};
use synod_keyspaces::transactions::groups::LastReport;
use synod_keyspaces::{GroupId, GroupState, Layout};
use synod_runtime::metrics::{MetricType, Metrics};
use synod_service::member::http::REPORT_AGE_MAX;

/// The last report of each group, with its age.
pub(super) type Reports = [LastReport];

pub(super) fn write(member: &Runtime, reports: &Reports, out: &mut Metrics) {
    let state = member.state();
    let services = services(member);
    let division = state.keyspaces().division();
    let own = division.map_or(GroupId::FIRST, |it| it.own);
    let layout = division.map(|it| &it.layout);
    out.describe("synod_group_info", MetricType::Gauge, "The group of this member; 0 while it joins.");
    out.sample("synod_group_info", &[("group", &own.0.to_string())], 1);
    out.gauge("synod_groups", "Groups of the cluster.", layout.map_or(1, |it| it.live_groups().count()));
    out.flag(
        "synod_first_group_reachable",
        "0 if no member of the first group answers this one.",
        !crate::host::kernel(member).standing.is_first_unreachable(),
    );
    out.flag(
        "synod_users_stale",
        "1 if this member could not copy the first group's users.",
        crate::host::kernel(member).standing.lacks_users(&state),
    );

    let moving = layout.and_then(|it| it.moving.as_ref());
    let transfer = state.keyspaces().transfer();
    let is_source = moving.is_some_and(|it| it.from == own);
    out.flag("synod_range_moving", "1 while a range moves.", moving.is_some());
    out.flag(
        "synod_range_frozen",
        "1 while requests wait for a range that leaves this group.",
        is_source && transfer.is_frozen,
    );
    out.counter(
        "synod_moves_completed_total",
        "Moves that this leader of the first group has completed.",
        services.transactions.moves_completed,
    );
    out.counter(
        "synod_moves_undone_total",
        "Moves that this leader has undone.",
        services.transactions.moves_undone,
    );

    let error = layout.map_or(0.0, |it| it.clock_error_us as f64 / 1e6);
    let clock = layout.map_or_else(|| member.wall_clock(), |_| services.groups.clock());
    let offset = layout.map_or(0.0, |_| clock.difference_us() as f64 / 1e6);
    out.gauge("synod_clock_error_max_seconds", "Declared error of the clocks; 0 with one group.", error);
    out.gauge(
        "synod_clock_offset_seconds",
        "Time by which this clock is certainly ahead of the median clock; 0 with one group.",
        offset,
    );
    out.flag(
        "synod_clock_wrong",
        "1 if this clock has jumped, or disagrees with the others.",
        clock.status().is_wrong(),
    );
    write_reports(layout.filter(|_| !reports.is_empty()), reports, out);
}

/// Writes a sample for each group, at the leader of the first one.
fn write_reports(layout: Option<&Layout>, reports: &Reports, out: &mut Metrics) {
    let report =
        |id| reports.iter().find(|it| it.group == id && it.age < REPORT_AGE_MAX).map(|it| &it.report);
    let mut by_group = |name, help, value: &dyn Fn(GroupId) -> Option<u64>| {
        out.describe(name, MetricType::Gauge, help);
        let groups = layout.into_iter().flat_map(Layout::live_groups);
        for (id, value) in groups.filter_map(|group| Some((group.id, value(group.id)?))) {
            out.sample(name, &[("group", &id.0.to_string())], value);
        }
    };
    by_group("synod_group_up", "1 if the group reports to the first one.", &|id| {
        Some(report(id).is_some().into())
    });
    by_group("synod_group_draining", "1 while the group is being removed.", &|id| {
        Some((layout?.group(id)?.state == GroupState::Draining).into())
    });
    by_group("synod_group_ranges", "Ranges of the group.", &|id| {
        Some(layout?.ranges.iter().filter(|range| range.group == id).count() as u64)
    });
    by_group("synod_group_bytes", "Size of the group's measured ranges.", &|id| {
        Some(report(id)?.usage.iter().map(|range| range.bytes).sum())
    });
    by_group("synod_group_load", "Operations per second on the group's ranges.", &|id| {
        Some(report(id)?.usage.iter().map(|range| range.load).sum())
    });
    by_group("synod_move_copied_bytes", "Progress of the move to the group.", &|id| {
        let moving = layout?.moving.as_ref().filter(|moving| moving.to == id)?;
        report(id).filter(|it| it.layout >= moving.id).map(|it| it.moved_bytes)
    });
}
