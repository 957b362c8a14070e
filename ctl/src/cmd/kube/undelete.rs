//! `kube undelete`: finds the deletions that the user means, plans their repair, shows the plan, and applies it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use base::suggest;
use base::text::parse_duration;
use clap::{ArgGroup, Args};
use kube::Object;
use kube::selector::Selector;
use kube::undelete::Plan;

use super::apply::ApplyArgs;
use super::find::Finder;
use super::findings::{Findings, surroundings};
use super::restore::restore;
use super::selection::{Namespaces, Selection};
use super::volume_guard::VolumeGuard;
use super::{call_off, cluster, dependents, failed, show, waiting};
use crate::arguments::moment::{ABOUT_MOMENTS, When};
use crate::failure::{Exit, Failure};
use crate::operations::kube::store::{Decoder, Source, StorageArgs};
use crate::options::GlobalArgs;
use crate::print;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("deletions").conflicts_with_all(["to", "from_backup"])))]
#[command(after_help = format!("--last and --incident bring back one incident, and --since all that was deleted
since then. With a name instead, a namespace comes back with its objects, a
CustomResourceDefinition with its resources, and any object with the Secrets and
claims that it owned. What controllers recreate is left out, and what runs once,
such as a Job, comes back only by its name. What is left out or lost is named on
stderr. Without --apply, manifests are printed, and nothing is changed.

{ABOUT_MOMENTS}

Examples:
  kvctl kube undelete --last --apply
  kvctl kube undelete --incident 846 --dry-run
  kvctl kube undelete namespace shop --apply --kubectl 'k3s kubectl'
  kvctl kube undelete configmaps,secrets --since 14:30 -n shop --dry-run
  kvctl kube undelete secret db -n shop --from-backup backup.db --apply
  kvctl kube undelete namespace shop | kubectl apply -f -"))]
pub(super) struct Undelete {
    #[command(flatten)]
    selection: Selection,
    /// Bring back the latest incident
    #[arg(long, group = "deletions")]
    last: bool,
    /// Bring back this incident, as 'kvctl kube incidents' lists it; any of its revisions also works
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i64).range(1..), group = "deletions")]
    incident: Option<i64>,
    /// Bring back what was deleted from this moment on
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past, group = "deletions")]
    since: Option<When>,
    /// With --since: only what was deleted up to this moment
    #[arg(long, value_name = "MOMENT", value_parser = When::parse, requires = "since", conflicts_with_all = ["last", "incident"])]
    until: Option<When>,
    /// With --since: all namespaces, and the objects that have none
    #[arg(short = 'A', long, conflicts_with = "namespace", requires = "deletions")]
    all_namespaces: bool,
    /// With an incident or --since: only objects with these labels, such as app=web,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = Selector::parse, requires = "deletions")]
    selector: Option<Selector>,
    /// Take the objects of this moment [default: before the last deletion began]
    #[arg(long, value_name = "MOMENT", value_parser = When::parse_past)]
    to: Option<When>,
    /// Take the objects from a snapshot file of kvd or etcd
    #[arg(long, value_name = "FILE", conflicts_with = "to")]
    from_backup: Option<PathBuf>,
    /// With --apply: how long to wait for objects that are still terminating
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    wait: Duration,
    #[command(flatten)]
    apply: ApplyArgs,
}

/// The deletions that the user means. They are fixed at the start, so that nothing joins them that others delete
/// while kvctl waits.
#[derive(Clone, Copy)]
enum Scope {
    /// Two of its revisions. Amid a trickle of deletions, where it begins depends on how far back the history is read.
    Incident([i64; 2]),
    /// `horizon` is the revision at the start.
    Period {
        since: When,
        horizon: i64,
    },
    Named,
}

/// A plan, with what else is needed to apply it and to choose the exit code.
struct Planned {
    plan: Plan,
    definitions: Vec<Object>,
    is_incomplete: bool,
    has_left_out: bool,
}

impl Undelete {
    pub(super) async fn run(
        self,
        storage: &StorageArgs,
        globals: &GlobalArgs,
    ) -> Result<(), Failure> {
        suggest::set_apply_flags(self.apply.words());
        let decoder = storage.decoder()?;
        let mut source = Source::cluster(globals).await?;
        if !self.last
            && self.incident.is_none()
            && self.since.is_none()
            && self.selection.is_empty()
        {
            return Err(Failure::bad_arguments(
                "give --last, --incident NUMBER or --since 5m -A, or name one object, as in 'deployment web -n shop'",
            ));
        }

        let horizon = cluster::revision(&mut source, &decoder).await?;
        let mut guard = VolumeGuard::new(&self.apply, &decoder);
        guard.check(&mut source).await?;
        let scope = self.scope(horizon, &mut source, &decoder).await?;
        let mut planned = self.plan_and_guard(scope, &mut guard, &mut source, &decoder).await?;

        if self.apply.prints_manifests() {
            show::manifests(&planned.plan)?;
        } else if self.apply.dry_run {
            show::table(&planned.plan, true)?;
        } else {
            planned = self.repair(planned, scope, &mut guard, &mut source, &decoder).await?;
        }

        // Scripts that print manifests have always got 0 for a part.
        let is_partial =
            (planned.plan.is_partial || planned.has_left_out) && !self.apply.prints_manifests();
        match planned.plan.blocked {
            Some(why) => Err(failed(why)),
            None if planned.is_incomplete || is_partial => {
                Err(Failure::already_reported(Exit::Error))
            }
            None => Ok(()),
        }
    }

    fn finder<'a>(&'a self, source: &'a mut Source, decoder: &'a Decoder) -> Finder<'a> {
        Finder { selection: &self.selection, selector: self.selector.as_ref(), source, decoder }
    }

    async fn scope(
        &self,
        horizon: i64,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Scope, Failure> {
        if let Some(id) = self.incident {
            Ok(Scope::Incident([id, id]))
        } else if self.last {
            let [id, last] = self.finder(source, decoder).last_incident(horizon).await?;
            // By the time of a second attempt, --last may mean another incident.
            print::kvctl_note(&format!("to repeat this, replace --last with --incident {id}"));
            Ok(Scope::Incident([id, last]))
        } else if let Some(since) = self.since {
            Ok(Scope::Period { since, horizon })
        } else {
            Ok(Scope::Named)
        }
    }

    async fn find(
        &self,
        scope: Scope,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Findings, Failure> {
        let namespaces = if self.all_namespaces { Namespaces::All } else { Namespaces::Default };
        let mut finder = self.finder(source, decoder);
        match (scope, &self.from_backup) {
            (Scope::Incident(revisions), _) => finder.by_incident(revisions).await,
            (Scope::Period { since, horizon }, _) => {
                finder.by_period(since, self.until, horizon, namespaces).await
            }
            (Scope::Named, Some(path)) => finder.in_backup(path).await,
            (Scope::Named, None) => finder.by_name(self.to).await,
        }
    }

    async fn plan(
        &self,
        scope: Scope,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Planned, Failure> {
        let mut findings = self.find(scope, source, decoder).await?;
        let mut deleted = findings.decode(source, decoder).await?;
        let uncollected = dependents::uncollected(&deleted, source, decoder).await?;
        // A dependent that was collected between those two reads is in neither.
        if findings.is_outdated || deleted.iter().any(dependents::may_own_state) {
            findings = self.find(scope, source, decoder).await?;
            deleted = findings.decode(source, decoder).await?;
        }
        let now = surroundings(source, decoder).await?;

        let pending = call_off::for_plan(&deleted, &now, source, decoder).await?;
        let mut plan = kube::undelete::plan(deleted, findings.routine, &now);
        plan.notes = [findings.notes, plan.notes].concat();
        plan.is_partial |= !uncollected.is_empty();
        plan.terminating.extend(uncollected);
        plan.pending = pending;
        plan.neighbours = findings.neighbours;
        Ok(Planned {
            plan,
            definitions: now.definitions,
            is_incomplete: findings.is_incomplete,
            has_left_out: findings.has_left_out,
        })
    }

    /// Returns a plan whose endangered volumes have all been offered.
    async fn plan_and_guard(
        &self,
        scope: Scope,
        guard: &mut VolumeGuard<'_>,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Planned, Failure> {
        loop {
            let planned = self.plan(scope, source, decoder).await?;
            if !guard.offer(planned.plan.endangered.clone(), source).await? {
                return Ok(planned);
            }
        }
    }

    /// Waits for the deletions to end, and restores the objects. Returns the plan that it has applied.
    async fn repair(
        &self,
        mut planned: Planned,
        scope: Scope,
        guard: &mut VolumeGuard<'_>,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Planned, Failure> {
        // A wrong kubectl must show now, and not after the wait or the question.
        if !planned.plan.terminating.is_empty() || !planned.plan.items.is_empty() {
            guard.api(source).await?;
        }

        // Each deletion that ends can begin others, so the plan is made again after each wait.
        let deadline = Instant::now() + self.wait;
        while !planned.plan.terminating.is_empty() && Instant::now() < deadline {
            show::call_off(&planned.plan.pending);
            waiting::until_gone(&planned.plan.terminating, guard, deadline, source, decoder)
                .await?;
            planned = self.plan_and_guard(scope, guard, source, decoder).await?;
        }
        planned.is_incomplete |= guard.has_failed;

        show::table(&planned.plan, false)?;
        if !planned.plan.items.is_empty() {
            self.apply.ask("Continue", "nothing was restored", source).await?;
            restore(guard.api(source).await?, &planned.plan.items, &planned.definitions).await?;
        }
        Ok(planned)
    }
}
