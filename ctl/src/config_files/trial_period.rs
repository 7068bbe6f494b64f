//! `apply --try`: the changes are rolled back unless they are confirmed in time. This process does it, so it rolls back
//! at once when it is told to end or its terminal is gone.

use std::io::{self, BufRead};
use std::time::Duration;

use posthouse_import::configuration::kinds::{called, path};
use posthouse_import::configuration::plan::{Effect, Plan};
use posthouse_policy::advice::command;
use posthouse_policy::state::{HISTORY_OBJECTS_MAX, HISTORY_RECORDS_MAX};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListAuditRequest, RollbackRequest, WriteOptions};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output;

/// Tries of a rollback while the cluster does not answer, with a pause between them.
const TRIES: usize = 30;
const PAUSE: Duration = Duration::from_secs(2);

/// Changes that may be rolled back.
pub(super) struct TrialPeriod {
    length: Duration,
    /// The revision to return to.
    before: u64,
    /// The objects as `history rollback` names them, in the order of their changes.
    objects: Vec<String>,
    /// Objects that stay as they are then.
    lasting: Vec<String>,
    /// Signals that end this process, which must not end before the rollback.
    ends: [Signal; 3],
}

impl TrialPeriod {
    /// Begins before the first change.
    ///
    /// # Errors
    /// When the history could not restore what the plan changes.
    pub(super) fn begin(length: Duration, plan: &Plan, before: u64) -> Result<Self, Failure> {
        let lost =
            plan.objects.iter().find(|object| object.change == Effect::Deleted && !object.id.0.can_be_rolled_back());
        if let Some(lost) = lost {
            return Err(Failure::usage(
                format!("--try cannot bring back {}", called(&lost.id)),
                "the history keeps no passwords and no keys",
                "leave out --try, or --prune",
            ));
        }
        let touched: usize = plan.objects.iter().map(|object| 1 + object.differences.len()).sum();
        if plan.steps.len() > HISTORY_RECORDS_MAX / 2 || touched > HISTORY_OBJECTS_MAX / 2 {
            return Err(Failure::usage(
                "these are too many changes for --try",
                "the history does not keep as many, so they could not be rolled back",
                "leave out --try, or apply the files one by one",
            ));
        }
        let mut period = Self {
            length,
            before,
            objects: Vec::new(),
            lasting: Vec::new(),
            ends: [listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?, listen(SignalKind::hangup())?],
        };
        for step in &plan.steps {
            let (list, name) = match step.id.0.can_be_rolled_back() {
                true => (&mut period.objects, path(&step.id)),
                false => (&mut period.lasting, called(&step.id)),
            };
            if !list.contains(&name) {
                list.push(name);
            }
        }
        Ok(period)
    }

    /// Waits for the confirmation. Without it, rolls back the changes, which have these `revisions`.
    ///
    /// # Errors
    /// When they were rolled back, or could not be.
    pub(super) async fn end(mut self, console: &Console, revisions: &[u64]) -> Result<(), Failure> {
        let length = humantime::format_duration(self.length);
        output::note(&format!(
            "Type yes within {length} to keep the changes; else revision {} is restored.",
            self.before
        ));
        if !self.lasting.is_empty() {
            output::note(&format!("What cannot be rolled back, and stays: {}", self.lasting.join(", ")));
        }
        let Some(cause) = self.await_refusal().await else {
            output::note("The changes are kept.");
            return Ok(());
        };
        self.roll_back(console, revisions).await?;
        Err(Failure::new(
            Exit::Usage,
            code::CONFIRM,
            format!("the changes were rolled back to revision {}", self.before),
            cause,
            "to keep them, answer yes in time",
        ))
    }

    /// Why the changes are not kept; `None` if they are confirmed.
    async fn await_refusal(&mut self) -> Option<String> {
        let (sender, answer) = tokio::sync::oneshot::channel();
        // Nothing can interrupt the reading, so the thread ends with the process.
        std::thread::spawn(move || {
            for line in io::stdin().lock().lines().map_while(Result::ok) {
                match line.trim().to_ascii_lowercase().as_str() {
                    "yes" => return sender.send(true),
                    "no" => return sender.send(false),
                    _ => output::note("Type yes to keep the changes, or no to roll them back now."),
                }
            }
            // Without an answer the time decides.
            std::thread::sleep(Duration::MAX);
            Ok(())
        });
        let [interrupt, terminate, hangup] = &mut self.ends;
        let length = humantime::format_duration(self.length);
        tokio::select! {
            answer = answer => (answer != Ok(true)).then(|| "the answer was no".to_owned()),
            () = tokio::time::sleep(self.length) => Some(format!("they were not confirmed within {length}")),
            _ = interrupt.recv() => Some("the command was interrupted".to_owned()),
            _ = terminate.recv() => Some("the command was told to end".to_owned()),
            _ = hangup.recv() => Some("the terminal was closed".to_owned()),
        }
    }

    /// Restores what was before, also while the cluster elects a leader.
    ///
    /// # Errors
    /// When that is not possible; the error has the command for it.
    pub(super) async fn roll_back(&self, console: &Console, revisions: &[u64]) -> Result<(), Failure> {
        let mut tries = 0;
        loop {
            tries += 1;
            let failure = match self.roll_back_once(console, revisions).await {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            if !is_passing(&failure) || tries == TRIES {
                let fix =
                    format!("THE CHANGES ARE STILL IN USE: {}", command!("posthousectl history rollback", self.before));
                return Err(failure.not_to_be_repeated(&fix));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn roll_back_once(&self, console: &Console, revisions: &[u64]) -> Result<(), Failure> {
        let mut client = console.client().await?;
        if !self.was_changed_by_others(&mut client, revisions).await? {
            return self.restore(&mut client, String::new()).await;
        }
        output::note("! others have changed the configuration too; only these objects are rolled back");
        for object in self.objects.iter().rev() {
            self.restore(&mut client, object.clone()).await?;
        }
        Ok(())
    }

    async fn was_changed_by_others(&self, client: &mut Client, revisions: &[u64]) -> Result<bool, Failure> {
        let limit = u32::try_from(HISTORY_RECORDS_MAX).unwrap_or(u32::MAX);
        let request = ListAuditRequest { limit, ..ListAuditRequest::default() };
        let reply = client.read(rpc::ListAudit, &request).await?;
        let mut since = reply.records.iter().filter(|record| record.revision > self.before);
        Ok(since.any(|record| !record.objects.is_empty() && !revisions.contains(&record.revision)))
    }

    async fn restore(&self, client: &mut Client, object: String) -> Result<(), Failure> {
        let mut send = async |accept_risk| {
            let reason = "apply --try: not confirmed".to_owned();
            let options = WriteOptions { reason, accept_risk, ..WriteOptions::default() };
            let request = RollbackRequest { to: self.before, object: object.clone(), options: Some(options) };
            client.write(rpc::Rollback, &request).await.map(|_| ())
        };
        match send(false).await {
            // The risk of this state was accepted before. The history records each override, so only now.
            Err(failure) if !is_passing(&failure) => send(true).await,
            result => result,
        }
    }
}

fn is_passing(failure: &Failure) -> bool {
    [Exit::Unreachable as u8, Exit::TimedOut as u8].contains(&failure.exit_code())
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| {
        let what = "--try cannot wait for signals";
        Failure::new(Exit::Other, code::FILE, what, error.to_string(), "leave out --try")
    })
}
