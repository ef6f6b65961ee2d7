//! Keeps the members running, collects the exit status of orphans, and stops the worker before the master.

use super::layout::Layout;
use super::set_up::Start;
use anyhow::{Context, Result, ensure};
use authz::Role;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

/// As in the systemd units.
const RESTART_AFTER: Duration = Duration::from_secs(2);
/// A new container exits after so many failures of a member, if it has never been ready.
const FIRST_FAILURES_MAX: u32 = 3;

enum State {
    Running(Pid),
    Due(Instant),
}

struct Member {
    role: Role,
    state: State,
    n_exits: u32,
}

impl Member {
    fn start_if_due(&mut self, layout: Layout) -> Result<()> {
        if matches!(self.state, State::Due(at) if at <= Instant::now()) {
            let mut command = host_os::helpers::command(self.role.name());
            // In a group of its own, it does not get the terminal's Ctrl-C before the pods have stopped.
            command.arg("--config").arg(layout.config(self.role)).env_remove("BALSA_TOKEN").process_group(0);
            let child = command.spawn().with_context(|| format!("starting the {}", self.role.name()))?;
            self.state = State::Running(Pid::from_raw(child.id().try_into()?));
        }
        Ok(())
    }
}

/// Collects every child that has exited. containerd and its shims become children when their parents exit.
fn reap(members: &mut [Member]) {
    while let Ok(status @ (WaitStatus::Exited(..) | WaitStatus::Signaled(..))) =
        waitpid(None, Some(WaitPidFlag::WNOHANG))
    {
        let is_it = |member: &&mut Member| matches!(member.state, State::Running(pid) if Some(pid) == status.pid());
        if let Some(member) = members.iter_mut().find(is_it) {
            eprintln!("The {} has exited: {}.", member.role.name(), describe(status));
            member.state = State::Due(Instant::now() + RESTART_AFTER);
            member.n_exits += 1;
        }
    }
}

fn describe(status: WaitStatus) -> String {
    match status {
        WaitStatus::Exited(_, code) => format!("status {code}"),
        WaitStatus::Signaled(_, signal, _) => signal.to_string(),
        other => format!("{other:?}"),
    }
}

/// Returns after `stop`, once the members have exited.
pub(super) async fn run(
    layout: Layout<'_>,
    start: Start,
    mut stop: Pin<&mut impl Future<Output = Result<()>>>,
) -> Result<()> {
    let mut exits = signal(SignalKind::child())?;
    let new = |role| Member { role, state: State::Due(Instant::now()), n_exits: 0 };
    let mut members = Vec::from_iter(layout.roles().into_iter().map(new));
    loop {
        reap(&mut members);
        let has_never_worked = start == Start::First && !Path::new(host_os::container::READY).exists();
        for member in &mut members {
            ensure!(
                !has_never_worked || member.n_exits < FIRST_FAILURES_MAX,
                "the {} cannot start; its error is above",
                member.role.name()
            );
            member.start_if_due(layout)?;
        }
        let due =
            members.iter().filter_map(|member| if let State::Due(at) = member.state { Some(at) } else { None }).min();
        tokio::select! {
            _ = exits.recv() => {}
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            signal = &mut stop => break signal?,
        }
    }
    // The worker now stops its pods, and needs the master to report that.
    std::fs::write(host_os::container::STOPPING, "")?;
    for position in (0..members.len()).rev() {
        if let State::Running(pid) = members[position].state {
            kill(pid, Signal::SIGTERM)?;
        }
        while let State::Running(_) = members[position].state {
            exits.recv().await;
            reap(&mut members);
        }
    }
    Ok(())
}
