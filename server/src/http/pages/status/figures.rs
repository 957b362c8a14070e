//! Bars and charts, in HTML and SVG.

use maud::{Markup, html};

use crate::ops::monitor::activity::SAMPLES_MAX;

/// Height of a chart in the units of its SVG. Its width is one unit for each sample.
const HEIGHT: f32 = 100.0;

/// Returns a bar that is filled to `share`, from 0 to 1. It changes its color at 80 and at 95 %.
pub(super) fn bar(name: &str, share: f64, text: &str) -> Markup {
    let percent = (share * 100.0).clamp(0.0, 100.0);
    let class = match percent {
        95.0.. => "urgent",
        80.0.. => "warning",
        _ => "good",
    };
    html! {
        figure {
            figcaption { span { (name) } span { (text) } }
            div.bar.(class) role="meter" aria-label=(name) aria-valuenow=(format!("{percent:.0}")) {
                div style=(format!("width: {percent:.1}%")) {}
            }
        }
    }
}

/// Returns a chart of the last hour with its scale. The newest value is at the right end.
pub(super) fn chart(name: &str, caption: &str, unit: &str, values: &[f32]) -> Markup {
    let top = round_up(values.iter().copied().fold(0.0, f32::max));
    html! {
        figure {
            figcaption { span { (name) } span { (caption) } }
            div.chart {
                div.scale { span { (top) (unit) } span { "0" } }
                svg viewBox=(format!("0 0 {SAMPLES_MAX} {HEIGHT}")) preserveAspectRatio="none" role="img" aria-label=(name) {
                    path d=(outline(values, top)) {}
                }
                div.time { span { "an hour ago" } span { "now" } }
            }
        }
    }
}

/// Returns the next of 1, 2, 5, 10, 20 and so on.
fn round_up(value: f32) -> f32 {
    let mut steps = (0..10).flat_map(|power| [1.0, 2.0, 5.0].map(|it| it * 10_f32.powi(power)));
    steps.find(|step| *step >= value).unwrap_or(value)
}

/// Returns the path of an area with one step for each value.
fn outline(values: &[f32], highest: f32) -> String {
    let top = |value: &f32| HEIGHT - HEIGHT * value / highest.max(f32::MIN_POSITIVE);
    let steps: String = values.iter().map(|value| format!("V{:.0}h1", top(value))).collect();
    format!("M{} {HEIGHT}{steps}V{HEIGHT}", SAMPLES_MAX.saturating_sub(values.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_ends_with_the_newest_value_and_has_a_scale() {
        assert_eq!(outline(&[0.0, 8.0, 2.0], 8.0), "M117 100V100h1V0h1V75h1V100");
        assert_eq!(outline(&[0.0], 0.0), "M119 100V100h1V100");
        let html = chart("Sync", "", " ms", &[25.0, 5.0]).into_string();
        assert!(html.contains("<span>50 ms</span>") && html.contains("V50h1V90h1"), "{html}");
    }
}
