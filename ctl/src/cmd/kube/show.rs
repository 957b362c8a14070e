//! Shows the plan of `undelete`: as a table for `--apply`, or as manifests.

use std::io::IsTerminal as _;

use base::suggest;
use kube::resources::counted;
use kube::undelete::{Action, Plan};
use kube::volumes::{self, Endangered};
use kube::{Object, plan_table, view};
use serde_json::Value;

use crate::failure::Failure;
use crate::print;

pub(super) fn name_of(object: &Object) -> String {
    let within = if object.namespace().is_empty() { "" } else { " in " };
    format!("{}{within}{}", object.full_name(), object.namespace())
}

pub(super) fn endangered(volumes: &[Endangered]) {
    print::note(
        "Deleted objects have used these volumes, whose data is erased if their claims go:",
    );
    for Endangered { volume, claim } in volumes {
        print::note(&format!("  {volume} (claim {claim})"));
    }
    print::note("Would set their reclaim policy to Retain, which keeps the data.");
}

pub(super) fn retain_commands(endangered: &[Endangered]) {
    for Endangered { volume, .. } in endangered {
        print::kvctl_note(&format!(
            "do this FIRST, or the data of the volume {volume} goes with its claim: kubectl patch pv {volume} -p '{}'",
            volumes::RETAIN
        ));
    }
}

/// `pending` are the arguments of `kvctl kube` for each object.
pub(super) fn call_off(pending: &[String]) {
    if pending.is_empty() {
        return;
    }
    print::note("A pending deletion can be called off, which is safer than removing a finalizer:");
    for arguments in pending {
        print::note(&format!("  {}", suggest::kube(arguments)));
    }
    print::note(
        "That does not undo what controllers have already deleted or cleaned up. If an object's\n\
         owner is being deleted too, call that off first.",
    );
}

pub(super) fn table(plan: &Plan, is_dry_run: bool) -> Result<(), Failure> {
    plan.notes.iter().for_each(|note| print::kvctl_note(note));
    commands(plan);
    if plan.items.is_empty() {
        nothing_to_restore(plan);
        return Ok(());
    }

    print::note(&format!("Would restore {}:", counted(plan.items.len(), "object")));
    plan_table::lines(&plan.items, !is_dry_run).iter().for_each(|line| print::note(line));

    // Scripts read this list. On a terminal, it would only repeat the table.
    if is_dry_run && !std::io::stdout().is_terminal() {
        plan.items.iter().try_for_each(|item| print::line(&name_of(&item.original)))?;
    }
    Ok(())
}

fn nothing_to_restore(plan: &Plan) {
    let is_early = plan.is_partial || !plan.terminating.is_empty() || !plan.endangered.is_empty();
    print::kvctl_note(if is_early {
        "nothing can come back yet"
    } else {
        "there is nothing to bring back"
    });
}

fn commands(plan: &Plan) {
    call_off(&plan.pending);
    let lists = [
        ("These run only once, and are left out. To start one again:", &plan.run_once),
        ("These were recreated with different content. To get the old content:", &plan.differing),
    ];
    for (heading, commands) in lists.into_iter().filter(|(_, commands)| !commands.is_empty()) {
        print::note(heading);
        for command in commands {
            print::note(&format!("  {}", suggest::kube(command)));
        }
    }
    if !plan.neighbours.is_empty() {
        print::note(
            "Also deleted, but not in this plan. Each undelete also includes everything in between:",
        );
        plan.neighbours.iter().for_each(|line| print::note(&format!("  {line}")));
    }
}

pub(super) fn manifests(plan: &Plan) -> Result<(), Failure> {
    if plan.blocked.is_some() {
        commands(plan);
        return Ok(());
    }

    let written = plan.items.iter().filter(|it| it.action != Action::Finish);
    let manifests: Vec<_> = written.map(|it| &it.manifest).collect();
    if manifests.is_empty() {
        nothing_to_restore(plan);
    }
    print_manifests(&manifests, &[&plan.notes[..], &plan.notes_for_manifests].concat())?;
    commands(plan);
    Ok(())
}

pub(super) fn print_manifests(manifests: &[&Value], notes: &[String]) -> Result<(), Failure> {
    let documents: Vec<String> = manifests.iter().copied().map(view::yaml).collect();
    print::data(documents.join("---\n").as_bytes())?;
    notes.iter().for_each(|note| print::kvctl_note(note));
    if !manifests.is_empty() && std::io::stdout().is_terminal() {
        print::kvctl_note("nothing is changed yet; add --apply to this command");
    }
    Ok(())
}
