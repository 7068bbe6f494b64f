//! `posthouse setup` makes this machine a node and front of a cluster. `plan` looks and writes nothing; `steps` and
//! `virtual_ip` then do what is not done yet, so a run can be repeated or interrupted at any point. `peers` is the service
//! that keeps the machine's lists of addresses current afterwards.

mod args;
mod caller;
mod checks;
mod cluster;
mod earlier;
mod error;
mod files;
mod firewall;
mod join_token;
mod local;
mod machine;
mod new_address;
pub(crate) mod peers;
mod plan;
mod reload;
pub(crate) mod restore;
mod steps;
mod system;
mod terminal;
mod values;
mod verify;
mod virtual_ip;

pub(crate) use args::{SetupArgs, name as parse_name};
use error::{Obstacle, Result};
use plan::Plan;
use terminal::Report;

/// Runs the command, and returns its exit code.
pub(crate) async fn run(args: SetupArgs) -> u8 {
    let changed_exit_code = args.changed_exit_code;
    let report = Report::default();
    match set_up(args, &report).await {
        Ok(()) if report.has_changed() => changed_exit_code,
        Ok(()) => 0,
        Err(error) => {
            let state = if report.has_changed() { "What is done stays." } else { "Nothing was changed." };
            eprintln!("\n{error}\n{state} After the fix, run the command again.");
            1
        }
    }
}

async fn set_up(mut args: SetupArgs, report: &Report) -> Result<()> {
    let _lock = system::prepare()?;
    let mut plan = Plan::make(&mut args, report).await?;
    plan.print().await;
    if args.dry_run {
        plan.print_actions()?;
        return Ok(());
    }
    let needs_consent = !plan.machine.is_member || !plan.dropped.is_empty() || plan.former_address.is_some();
    if needs_consent && args.may_ask() && !terminal::confirm("Go on?", plan.dropped.is_empty())? {
        return Err(Obstacle::new(
            "not confirmed",
            "the answer was not yes",
            "change the values with flags: posthouse setup --help",
        )
        .into());
    }

    if plan.former_address.is_some() {
        new_address::rewrite_files(&plan.machine, report).await?;
    }
    let mut node = steps::start_node(&mut plan, &args, report).await?;
    if matches!(args.join, Some(Some(_))) {
        join_token::revoke_logged(&plan.machine.token_id, &mut node, report).await?;
    }
    steps::start_front(&mut plan, &mut node, report).await?;
    virtual_ip::set_up(&mut plan, &args, &mut node, report).await?;
    if plan.machine.is_by_hand {
        return Ok(());
    }
    verify::devices_get_through(&plan.machine, &mut node, report).await?;
    steps::report_way_out(&plan, &mut node, report).await?;
    caller::finish(&mut plan.machine, &mut node, report).await
}
