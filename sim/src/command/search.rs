//! Runs many seeds, several at once.

use std::ops::ControlFlow;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::Result;
use base::panics;
use indicatif::{ProgressBar, ProgressStyle};

use super::child::{Case, Verdict};
use super::{print, shrink};
use crate::run::Trace;

/// Runs the cases in their order, and gives each verdict to `on_verdict`. After it breaks, only the
/// cases that have begun are finished.
pub fn run_all(
    cases: impl Iterator<Item = Case> + Send,
    jobs: usize,
    mut on_verdict: impl FnMut(Case, Verdict) -> ControlFlow<()>,
) -> Result<()> {
    let (cases, is_stopped) = (&Mutex::new(cases), &AtomicBool::new(false));
    let next = move || panics::lock(cases).next().filter(|_| !is_stopped.load(Relaxed));
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in vec![sender; jobs] {
            scope.spawn(move || {
                while let Some(case) = next()
                    && sender.send((case.run(Trace::None), case)).is_ok()
                {}
            });
        }
        for (verdict, case) in results {
            is_stopped.fetch_or(on_verdict(case, verdict?).is_break(), Relaxed);
        }
        Ok(())
    })
}

/// Returns a bar that is shown on a terminal only.
pub fn progress_bar(count: Option<u64>) -> ProgressBar {
    let template = match count {
        Some(_) => "{msg}{pos} of {len} seeds {wide_bar} {elapsed}",
        None => "{msg}{pos} seeds, {elapsed}",
    };
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(count.unwrap_or(u64::MAX)).with_style(style)
}

/// Consecutive seeds, until the count or the time is reached.
pub struct Search {
    pub first: u64,
    pub count: Option<u64>,
    pub time: Option<Duration>,
    pub bug: Option<String>,
    pub jobs: usize,
}

impl Search {
    pub fn cases(&self) -> impl Iterator<Item = Case> + Send {
        let began = Instant::now();
        let seeds = (0..self.count.unwrap_or(u64::MAX)).map(|it| self.first.wrapping_add(it));
        seeds
            .take_while(move |_| self.time.is_none_or(|time| began.elapsed() < time))
            .map(|seed| Case { seed, only: None, bug: self.bug.clone() })
    }

    /// Prints each seed with a fault, and shrinks the first. Returns true if there is none.
    pub fn run(&self) -> Result<bool> {
        print(format_args!("seeds from {}", self.first));
        let (began, bar, mut faults) = (Instant::now(), progress_bar(self.count), Vec::new());
        run_all(self.cases(), self.jobs, |case, verdict| {
            bar.inc(1);
            if let Verdict::Fault(fault) = &verdict {
                bar.suspend(|| print(verdict.line(case.seed)));
                faults.push((case, fault.clone()));
            }
            ControlFlow::Continue(())
        })?;
        let (seeds, seconds) = (bar.position(), began.elapsed().as_secs_f64());
        bar.finish_and_clear();
        if let Some((case, fault)) = faults.first() {
            print(shrink::shrink(case, fault)?);
        }
        let (per_minute, failed) = (seeds as f64 * 60.0 / seconds, faults.len());
        print(format_args!(
            "{seeds} seeds in {seconds:.0} s, {per_minute:.0} a minute: {failed} with a fault"
        ));
        Ok(faults.is_empty())
    }
}
