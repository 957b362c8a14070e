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

/// Returns a chart of the last hour, from 0 to its highest value. The newest value is at the right end.
pub(super) fn chart(name: &str, unit: &str, values: &[f32]) -> Markup {
    let highest = values.iter().copied().fold(0.0, f32::max);
    let number = |value: f32| format!("{value:.digits$}{unit}", digits = usize::from(value < 10.0));
    let caption = match values.last() {
        Some(0.0) => format!("idle, peak {}", number(highest)),
        Some(newest) => format!("{}, peak {}", number(*newest), number(highest)),
        None => "not measured yet".to_owned(),
    };
    html! {
        figure {
            figcaption { span { (name) } span { (caption) } }
            svg viewBox=(format!("0 0 {SAMPLES_MAX} {HEIGHT}")) preserveAspectRatio="none" role="img" aria-label=(name) {
                path d=(outline(values, highest)) {}
            }
        }
    }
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
    fn a_chart_ends_with_the_newest_value_and_is_as_high_as_its_peak() {
        assert_eq!(outline(&[0.0, 8.0, 2.0], 8.0), "M117 100V100h1V0h1V75h1V100");
        assert_eq!(outline(&[0.0], 0.0), "M119 100V100h1V100");
        assert!(chart("Sync", " ms", &[25.4, 1.26]).into_string().contains("1.3 ms, peak 25 ms"));
    }
}
