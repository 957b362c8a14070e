//! The chart of the timeline: puts above its axis, and deletions below. Each half has its own scale, so that a
//! mass deletion stands out among many more puts.

use std::ops::RangeInclusive;

use base::text::{Zone, format_time};
use maud::{Markup, html};

use super::layout::count;
use super::query::Link;

const BARS: RangeInclusive<i64> = 30..=80;
/// Height of one half, in units of the picture. A bar is 10 wide.
const HALF: usize = 50;
/// The smallest scale, so that a single deletion does not look like many.
const SCALE_MIN: usize = 10;

/// The changes of a revision, or of a bar.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub(super) time_ms: i64,
    pub(super) puts: usize,
    pub(super) deletions: usize,
}

#[derive(Default)]
pub(super) struct Chart {
    /// Newest first.
    revisions: Vec<Tally>,
    /// For each gap, the number of revisions that are newer.
    gaps: Vec<usize>,
}

impl Chart {
    pub(super) fn add(&mut self, revision: Tally) {
        self.revisions.push(revision);
    }

    pub(super) fn add_gap(&mut self) {
        self.gaps.push(self.revisions.len());
    }

    /// Each bar is a link to `page` for the time that it covers.
    pub(super) fn render(&self, page: &Link) -> Markup {
        let times = || self.revisions.iter().map(|it| it.time_ms);
        let (Some(first), Some(last)) = (times().min(), times().max()) else { return html! {} };
        // Whole seconds, which a link can name.
        let seconds = last / 1000 - first / 1000;
        let step = (seconds / BARS.end() + 1) * 1000;
        let bar_count = (seconds * 1000 / step + 1).max(*BARS.start());
        let start = (last / 1000 + 1) * 1000 - step * bar_count;
        let bar_at = |time_ms: i64| ((time_ms - start) / step) as usize;
        let mut bars: Vec<Tally> = (0..bar_count)
            .map(|it| Tally { time_ms: start + it * step, ..Tally::default() })
            .collect();
        for revision in &self.revisions {
            let bar = &mut bars[bar_at(revision.time_ms)];
            (bar.puts, bar.deletions) =
                (bar.puts + revision.puts, bar.deletions + revision.deletions);
        }
        let scale = |of: fn(&Tally) -> usize| bars.iter().map(of).fold(SCALE_MIN, usize::max);
        let scales = [scale(|it| it.puts), scale(|it| it.deletions)];
        let total = |of: fn(&Tally) -> usize| bars.iter().map(of).sum();
        let gaps = self.gaps.iter().map(|newer| {
            let older = self.revisions.get(*newer).map_or(0, |it| bar_at(it.time_ms));
            let newer = newer
                .checked_sub(1)
                .map_or(bars.len() - 1, |at| bar_at(self.revisions[at].time_ms));
            (older.min(newer), older.abs_diff(newer) + 1)
        });
        html! {
            figure.chart.card {
                div.scale { span.puts { (count(total(|it| it.puts), "put")) } span.deletions { (count(total(|it| it.deletions), "deletion")) } }
                svg viewBox=(format!("0 0 {} {}", 10 * bar_count, 2 * HALF)) preserveAspectRatio="none" aria-label="Puts and deletions over time" {
                    @for (first, length) in gaps {
                        rect.gap x=(10 * first) width=(10 * length) height=(2 * HALF) { title { "The history has a gap here" } }
                    }
                    @for (position, tally) in bars.iter().enumerate().filter(|(_, it)| it.puts + it.deletions > 0) {
                        (bar(position, tally, step, scales, page))
                    }
                    line x1="0" x2=(10 * bar_count) y1=(HALF) y2=(HALF) {}
                }
                figcaption { span { (short_time(start)) } span { (short_time(last)) } }
            }
        }
    }
}

fn bar(position: usize, tally: &Tally, step: i64, scales: [usize; 2], page: &Link) -> Markup {
    let [since, until] =
        [tally.time_ms, tally.time_ms + step - 1].map(|it| format_time(it, Zone::Local));
    let height =
        |number: usize, scale: usize| if number == 0 { 0 } else { (number * HALF / scale).max(2) };
    let (up, down, x) =
        (height(tally.puts, scales[0]), height(tally.deletions, scales[1]), 10 * position);
    html! {
        // The table has the same changes, so the keyboard need not stop at each bar.
        a href=(page.clone().with("since", since).with("until", until)) tabindex="-1" {
            title { (short_time(tally.time_ms)) ": " (count(tally.puts, "put")) ", " (count(tally.deletions, "deletion")) }
            rect.target x=(x) width="10" height=(2 * HALF) {}
            rect.puts x=(x + 1) width="8" y=(HALF - up) height=(up) {}
            rect.deletions x=(x + 1) width="8" y=(HALF) height=(down) {}
        }
    }
}

fn short_time(time_ms: i64) -> String {
    format_time(time_ms, Zone::Local).chars().take(19).collect::<String>().replace('T', " ")
}
