//! Faults, throughput and latency on one axis of time, as SVG.

use super::leader::LeaderChange;
use super::load::Band;
use super::targets::Fault;
use synod_check::history::{History, Moment, Operation, OperationIndex, Outcome};

/// Names of the outcomes, by [`series`].
pub const OUTCOMES: [&str; 3] = ["succeeded", "failed", "unknown"];

pub const STYLE: &str = "\
.band{fill:#8b7bd8}.shade{fill:#8b7bd8;opacity:.16}svg .title{font-weight:600;font-size:14px}
.s0,.s1,.s2{fill:none;stroke-width:1.8;stroke-linecap:round;stroke-linejoin:round}
.s0{stroke:#2b7fd0}.s1{stroke:#c98a00}.s2{stroke:#d6409f;stroke-dasharray:4 3}";

/// Left and right end of the axis of time, in pixels.
const LEFT: f64 = 130.0;
const RIGHT: f64 = 1080.0;
const LANE_HEIGHT: f64 = 20.0;
const PLOT_HEIGHT: f64 = 150.0;
/// Space above a plot, for its title and the labels of the one before.
const GAP: f64 = 60.0;
/// Maximum number of points of a line. A longer run has longer intervals.
const POINTS_MAX: f64 = 200.0;
/// Labels of the logarithmic axis of latency. Values beyond it are drawn at its ends.
const LATENCIES: [&str; 6] = ["0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s"];

/// Returns the index of an outcome in [`OUTCOMES`].
pub fn series(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Ok(_) => 0,
        Outcome::Fail { .. } => 1,
        Outcome::Unknown { .. } => 2,
    }
}

/// Draws a run. A line marks the last of the `witnesses` of a violation.
pub fn svg(
    history: &History,
    bands: &[Band],
    leaders: &[LeaderChange],
    witnesses: &[OperationIndex],
) -> String {
    let ends = history.operations.iter().map(ended);
    let end = ends.chain(bands.iter().filter_map(|band| Some(band.to?.as_secs_f64()))).fold(1.0, f64::max);
    let interval = rounded((end / POINTS_MAX).max(0.2));
    let intervals = intervals(history, interval, (end / interval) as usize + 1);
    let mut chart =
        Chart { bands, interval, end: intervals.len() as f64 * interval, top: 20.0, svg: String::new() };
    chart.leaders(leaders);
    chart.lanes();

    let most = intervals.iter().flat_map(|found| found.counts).fold(1.0, f64::max) / interval;
    let step = rounded(most / 5.0);
    let steps = (most / step).ceil();
    let labels: Vec<String> = (0..=steps as usize).map(|at| (at as f32 * step as f32).to_string()).collect();
    let rates = |at: usize| intervals.iter().map(|found| Some(found.counts[at] / interval / step)).collect();
    chart.plot("Operations per second", &labels, &[0, 1, 2].map(|at| (OUTCOMES[at], rates(at))));

    let quantile = |share| intervals.iter().map(|found| Some(found.latency(share)?.log10() + 4.0)).collect();
    let lines = [("median", quantile(0.5)), ("maximum", quantile(1.0))];
    chart.plot("Latency of successful operations", &LATENCIES.map(String::from), &lines);

    if let Some(time) = witnesses.iter().map(|at| ended(&history.operations[at.0])).reduce(f64::max) {
        chart.svg += &format!("<path class=arrow d=\"M{:.1} 16V{}\"/>", chart.x(time), chart.top);
        chart.text(chart.x(time), 12.0, "middle", "violation");
    }
    let width = RIGHT + 40.0;
    let height = chart.top + 24.0;
    let label = "faults, throughput and latency over time";
    format!("<svg viewBox=\"0 0 {width} {height}\" role=img aria-label=\"{label}\">{}</svg>", chart.svg)
}

/// The operations that have ended in an interval.
#[derive(Clone, Default)]
struct Interval {
    counts: [f64; 3],
    /// Seconds of the successful ones, in ascending order.
    latencies: Vec<f64>,
}

impl Interval {
    fn latency(&self, quantile: f64) -> Option<f64> {
        Some(self.latencies[(self.latencies.len().checked_sub(1)? as f64 * quantile) as usize])
    }
}

fn intervals(history: &History, length: f64, count: usize) -> Vec<Interval> {
    let mut all = vec![Interval::default(); count];
    for operation in &history.operations {
        let interval = &mut all[(ended(operation) / length) as usize];
        interval.counts[series(&operation.outcome)] += 1.0;
        if matches!(operation.outcome, Outcome::Ok(_)) {
            interval.latencies.push(ended(operation) - seconds(operation.invoked));
        }
    }
    all.iter_mut().for_each(|interval| interval.latencies.sort_by(f64::total_cmp));
    all
}

struct Chart<'a> {
    bands: &'a [Band],
    /// Seconds between two points.
    interval: f64,
    /// Seconds at the right end.
    end: f64,
    /// Pixels above the next part.
    top: f64,
    svg: String,
}

impl Chart<'_> {
    /// Draws a lane with a mark for each change of leader.
    fn leaders(&mut self, changes: &[LeaderChange]) {
        if changes.is_empty() {
            return;
        }
        self.rule(self.top + LANE_HEIGHT - 4.0);
        self.text(LEFT - 8.0, self.top + 12.0, "end", "leader");
        for (at, LeaderChange { at: time, node }) in changes.iter().enumerate() {
            let x = self.x(time.as_secs_f64());
            self.svg += &format!("<path class=s0 d=\"M{x:.1} {}v16\"><title>{node}</title></path>", self.top);
            if changes.get(at + 1).is_none_or(|next| self.x(next.at.as_secs_f64()) > x + 20.0) {
                self.text(x + 3.0, self.top + 12.0, "start", node);
            }
        }
        self.top += LANE_HEIGHT;
    }

    /// Draws a lane for each kind of fault.
    fn lanes(&mut self) {
        let mut faults: Vec<&str> = self.bands.iter().map(|band| &*band.fault).collect();
        faults.sort_unstable();
        faults.dedup();
        for fault in faults {
            self.rule(self.top + LANE_HEIGHT - 4.0);
            self.text(LEFT - 8.0, self.top + 12.0, "end", fault);
            let mut free_from = 0.0;
            for band in self.bands.iter().filter(|band| band.fault == fault) {
                let right = self.band(band, "band", LANE_HEIGHT - 4.0);
                if right > free_from {
                    self.text(right + 3.0, self.top + 12.0, "start", &band.nodes);
                    free_from = right + 8.0 * band.nodes.len() as f64;
                }
            }
            self.top += LANE_HEIGHT;
        }
        self.top -= LANE_HEIGHT;
    }

    /// Draws lines whose values count the `labels` of the axis, from the bottom.
    fn plot(&mut self, title: &str, labels: &[String], lines: &[(&str, Vec<Option<f64>>)]) {
        self.top += GAP;
        let top = self.top;
        let last = labels.len() as f64 - 1.0;
        let y = |value: f64| top + PLOT_HEIGHT * (1.0 - value.clamp(0.0, last) / last);
        self.svg += &format!("<text class=title x={LEFT} y={}>{title}</text>", top - 12.0);
        // Compactions would cover most of the plot.
        for band in self.bands.iter().filter(|band| band.fault != Fault::Compact.to_string()) {
            self.band(band, "shade", PLOT_HEIGHT);
        }
        for (at, label) in labels.iter().enumerate() {
            self.rule(y(at as f64));
            self.text(LEFT - 8.0, y(at as f64) + 4.0, "end", label);
        }
        let tick = rounded((self.end / 12.0).max(1.0));
        for time in (0..=(self.end / tick) as usize).map(|at| at as f64 * tick) {
            self.text(self.x(time), y(0.0) + 18.0, "middle", &format!("{time:.0} s"));
        }
        for (series, (name, values)) in lines.iter().enumerate().rev() {
            let legend = RIGHT - 110.0 * (lines.len() - series) as f64;
            let mut path = format!("M{legend} {}h22", top - 16.0);
            for (at, value) in values.iter().enumerate() {
                let Some(value) = value else { continue };
                let verb = if at > 0 && values[at - 1].is_some() { 'L' } else { 'M' };
                path += &format!("{verb}{:.1} {:.1}h0", self.x((at as f64 + 0.5) * self.interval), y(*value));
            }
            self.svg += &format!("<path class=s{series} d=\"{path}\"/>\n");
            self.text(legend + 28.0, top - 12.0, "start", name);
        }
        self.top += PLOT_HEIGHT;
    }

    /// Draws a band, and returns its right end.
    fn band(&mut self, Band { fault, nodes, from, to, .. }: &Band, class: &str, height: f64) -> f64 {
        let from = from.as_secs_f64();
        let to = to.map_or(self.end, |to| to.as_secs_f64());
        let x = self.x(from);
        let y = self.top;
        let width = (self.x(to) - self.x(from)).max(2.0);
        self.svg += &format!(
            "<rect class={class} x={x:.1} y={y} width={width:.1} height={height}>\
             <title>{fault} {nodes}: {from:.1} to {to:.1} s</title></rect>\n"
        );
        x + width
    }

    fn rule(&mut self, y: f64) {
        self.svg += &format!("<path class=lane d=\"M{LEFT} {y:.1}H{RIGHT}\"/>");
    }

    fn text(&mut self, x: f64, y: f64, anchor: &str, text: &str) {
        self.svg += &format!("<text x={x:.1} y={y:.1} text-anchor={anchor}>{text}</text>\n");
    }

    fn x(&self, time: f64) -> f64 {
        LEFT + (RIGHT - LEFT) * time / self.end
    }
}

pub fn seconds(moment: Moment) -> f64 {
    moment.time.unwrap_or_default().0 as f64 / 1e9
}

/// Returns the second at which an operation returned, or was invoked if it never did.
pub fn ended(operation: &Operation) -> f64 {
    seconds(operation.returned.unwrap_or(operation.invoked))
}

/// Rounds up to 1, 2 or 5 times a power of ten.
fn rounded(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= value).unwrap_or(10.0) * power
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_check::history::{Call, Header, Nanos, Recorder, Reply};

    #[test]
    fn an_operation_counts_where_it_ends_and_only_a_success_has_a_latency() {
        let mut recorder = Recorder::new(Header::new("kv"));
        let [one, other] = ["a", "b"].map(|client| recorder.invoke(Nanos(0), client, Call::get("k")));
        recorder.complete(Nanos(500_000_000), one, Outcome::fail("refused"));
        recorder.complete(Nanos(1_500_000_000), other, Outcome::Ok(Reply::none()));
        let found = intervals(&recorder.finish(), 1.0, 2);
        assert_eq!((found[0].counts, found[0].latency(0.5)), ([0.0, 1.0, 0.0], None));
        assert_eq!((found[1].counts, found[1].latency(0.5)), ([1.0, 0.0, 0.0], Some(1.5)));
    }
}
