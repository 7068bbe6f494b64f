//! Runs cells of the table, and judges each by five rules:
//!
//! 1. If mail is refused or does not arrive, `status --strict`, the console and the pager say so within two minutes, and
//!    name the route, front or node.
//! 2. If all mail arrives, no alert says that mail is refused or waits. If all nodes fail on a route, no node steps back.
//! 3. No remedy that destroys or removes something is offered about a node that answers.
//! 4. After the fault, mail flows and the alert ends without a person, unless the manual names a step.
//! 5. If a way out works, each accepted message arrives within two minutes, unless it awaits the reply to its data.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use regex::Regex;
use serde_json::Value;

use super::faults::Stage;
use super::table::{Failure, Fault, Part, Reach};
use super::{Flow, MACHINES, Observer, Status};
use crate::site::{Machine, SOON};
use crate::until;

/// From the first message that fails.
const TOLD_WITHIN: Duration = Duration::from_secs(120);
/// From the beginning of a device's session.
const ARRIVES_WITHIN: Duration = Duration::from_secs(120);
/// A failover may cost messages of devices that never retry.
const FAILOVER: Duration = Duration::from_secs(15);
/// Failed messages after that, from which mail does not flow.
const FAILED_MIN: usize = 3;
/// How long mail must flow without an alert.
const CALM_FOR: Duration = Duration::from_secs(100);
const RECOVERY_MAX: Duration = Duration::from_secs(150);
const LOOK_INTERVAL: Duration = Duration::from_secs(4);
/// Cells that run at a time. A receiver gets ten alerts a minute.
const AT_ONCE: usize = 8;
/// The same for cells that leave a way out, and need no alert.
const AT_ONCE_WITH_WAY: usize = 20;
/// Parts of the commands that destroy or remove something.
const DESTRUCTIVE: [&str; 5] = ["posthouse recover", "--replaces", "node remove", "accept-loss", "rm -r"];
const WITNESSES: [&str; 3] = ["status", "console", "pager"];

/// The result of a cell.
pub struct Finding {
    pub fault: Fault,
    /// When the first message failed, and why; `None` if mail has flowed.
    stopped: Option<(Instant, String)>,
    /// For each of [`WITNESSES`], when it has said so.
    told: [Option<Instant>; 3],
    /// What `status` has said.
    words: String,
    /// Of an accepted message, if the fault leaves a way out.
    longest_wait: Option<Duration>,
    recovery: Option<Duration>,
    /// The broken rules.
    pub mistakes: BTreeSet<String>,
}

struct Trial<'a> {
    stage: &'a Stage,
    /// A text that concerns this cell matches the first, and a right text matches all.
    names: Vec<Regex>,
    finding: Finding,
}

impl Observer {
    /// Runs these cells, and prints their results.
    pub fn run(&self, cells: &[Fault]) -> Vec<Finding> {
        let (separate, others): (Vec<Fault>, Vec<Fault>) = cells.iter().partition(|fault| fault.0.is_separate());
        let (on_one, on_all): (Vec<Fault>, Vec<Fault>) = separate.iter().partition(|fault| fault.2 == Reach::One);
        let (with_way, without): (Vec<Fault>, Vec<Fault>) = on_all.iter().partition(|fault| fault.leaves_a_way());
        let groups = on_one.chunks(AT_ONCE_WITH_WAY).chain(with_way.chunks(AT_ONCE_WITH_WAY));
        let groups = groups.chain(without.chunks(AT_ONCE)).chain(others.chunks(1));
        groups.flat_map(|group| self.run_together(group)).inspect(|finding| println!("{finding}")).collect()
    }

    fn run_together(&self, cells: &[Fault]) -> Vec<Finding> {
        let stages: Vec<Stage> = cells.iter().map(|fault| self.stage(*fault)).collect();
        self.wait_for_calm(&stages);
        let victim = self.site.holder();
        let witness = self.site.machine(MACHINES.iter().find(|name| **name != victim).unwrap());
        let mut trials: Vec<Trial<'_>> = stages.iter().map(|stage| Trial::new(stage, &victim)).collect();

        let earlier_alerts = self.pager.alerts("", "began").len();
        let repairs: Vec<_> = stages.iter().map(|stage| self.strike(stage, &victim)).collect();
        let began = Instant::now();
        while !trials.iter().all(|trial| trial.is_decided(began)) {
            std::thread::sleep(LOOK_INTERVAL);
            self.look(witness, &mut trials, began, earlier_alerts);
        }
        let alerts = self.pager.alerts("", "began").split_off(earlier_alerts);
        trials.iter_mut().for_each(|trial| trial.judge(began, &alerts));

        self.mend_connections();
        repairs.into_iter().for_each(|repair| repair());
        self.watch_recovery(witness, &mut trials);
        trials.into_iter().map(|trial| trial.finding).collect()
    }

    /// A cell that has not recovered must not spoil the next cell.
    fn wait_for_calm(&self, stages: &[Stage]) {
        let began = Instant::now();
        let flows = || stages.iter().flat_map(|stage| &stage.flows);
        let mut last = String::new();
        let mut is_calm = || {
            std::thread::sleep(Duration::from_secs(1));
            if flows().any(|flow| flow.arrived_in_a_row(began) < 2) {
                last = format!("{:?}", flows().filter_map(|flow| flow.missing_since(began).pop()).collect::<Vec<_>>());
                return false;
            }
            let status = Self::status(self.site.machine("n1"));
            last = format!("{} {:?}", status.json["warnings"], self.pager.open());
            status.is_success && self.pager.open().is_empty()
        };
        while !is_calm() {
            if began.elapsed() > Duration::from_secs(40) {
                for machine in self.site.machines() {
                    machine.run("sudo systemctl restart posthouse-node");
                }
                self.site.machine("n1").until("posthousectl queue retry --all");
                self.site.step("the nodes were restarted");
                let deadline = Instant::now() + SOON;
                until(2 * SOON, "the site is calm", || (is_calm() || Instant::now() > deadline).then_some(()));
                assert!(is_calm(), "{last}");
                return;
            }
        }
    }

    fn look(&self, witness: &Machine, trials: &mut [Trial<'_>], began: Instant, earlier_alerts: usize) {
        let status = Self::status(witness);
        trials.iter_mut().for_each(|trial| trial.look_at_mail(began));
        let asks_console =
            trials.iter().any(|trial| trial.finding.stopped.is_some() && trial.finding.told[1].is_none());
        let overview = if asks_console { self.console(witness) } else { String::new() };
        let alerts = self.pager.alerts("", "began").split_off(earlier_alerts);

        let said = [risks(&status), rows(&overview), alerts.iter().filter_map(alert_text).collect()];
        for trial in trials {
            trial.listen(&said);
            trial.finding.mistakes.extend(destructive_remedies(&status.json));
            let Fault(part, _, reach) = trial.stage.fault;
            if part.is_separate() && reach == Reach::All {
                trial.finding.mistakes.extend(unready(&status).map(|name| format!("rule 2: {name} is not ready")));
            }
        }
    }

    fn watch_recovery(&self, witness: &Machine, trials: &mut [Trial<'_>]) {
        let ended = Instant::now();
        let steps: BTreeSet<&str> = trials.iter().filter_map(|trial| step_of_manual(trial.stage.fault)).collect();
        for step in steps {
            self.site.machines().for_each(|machine| _ = machine.try_run(step));
        }

        let mut left = vec![String::new(); trials.len()];
        while ended.elapsed() < RECOVERY_MAX && trials.iter().any(|trial| trial.finding.recovery.is_none()) {
            std::thread::sleep(LOOK_INTERVAL);
            let status = Self::status(witness);
            let alerts = self.pager.open();
            for (trial, left) in trials.iter_mut().zip(&mut left) {
                match trial.what_is_left(ended, &status, &alerts) {
                    Some(what) => *left = what,
                    None => _ = trial.finding.recovery.get_or_insert_with(|| ended.elapsed()),
                }
            }
        }
        for (trial, left) in trials.iter_mut().zip(left).filter(|(trial, _)| trial.finding.recovery.is_none()) {
            trial.finding.mistakes.insert(format!("rule 4: {left}"));
        }
    }
}

impl<'a> Trial<'a> {
    fn new(stage: &'a Stage, victim: &str) -> Self {
        let Fault(part, _, reach) = stage.fault;
        let own = format!(r"\b{}\b", stage.name());
        let names = match (part.is_separate(), reach) {
            (true, Reach::One) => vec![own, format!(r"\b{victim}\b")],
            (true, Reach::All) => vec![own],
            (false, Reach::One) => vec![String::new(), format!(r"\b{victim}\b")],
            (false, Reach::All) => vec![String::new(), format!(r"{own}|\bn\d\b|front|node")],
        };
        let finding = Finding {
            fault: stage.fault,
            stopped: None,
            told: [None; 3],
            words: String::new(),
            longest_wait: None,
            recovery: None,
            mistakes: BTreeSet::new(),
        };
        Self { stage, names: names.iter().map(|name| Regex::new(name).unwrap()).collect(), finding }
    }

    fn concerns(&self, text: &str) -> bool {
        self.names[0].is_match(text)
    }

    fn look_at_mail(&mut self, began: Instant) {
        if self.stage.fault.leaves_a_way() {
            let waits = self.stage.flows.iter().map(|flow| flow.longest_wait_since(began, self.stage.fault.may_fail()));
            self.finding.longest_wait = waits.chain(self.finding.longest_wait).max();
        }
        // Rule 5 judges the messages that are late while a way works.
        let failed_since = |flow: &Flow, since: Instant| {
            let mut failed = flow.failed_since(since);
            failed.retain(|message| message.refusal.is_some() || !self.stage.fault.leaves_a_way());
            failed
        };
        let stopped = self.stage.flows.iter().filter(|flow| failed_since(flow, began + FAILOVER).len() >= FAILED_MIN);
        let first = stopped.flat_map(|flow| failed_since(flow, began)).min_by_key(|message| message.sent);
        if let Some(first) = first {
            let why = first.refusal.unwrap_or_else(|| "does not arrive".to_owned());
            self.finding.stopped.get_or_insert((first.sent, why));
        }
    }

    /// `said` has the texts with which each of [`WITNESSES`] says that mail is refused or waits.
    fn listen(&mut self, said: &[Vec<String>; 3]) {
        let is_right = |text: &&String| self.names.iter().all(|name| name.is_match(text));
        for (told, texts) in self.finding.told.iter_mut().zip(said) {
            if texts.iter().any(|text| is_right(&text)) {
                told.get_or_insert_with(Instant::now);
            }
        }
        if let Some(words) = said[0].iter().find(is_right).or_else(|| said[0].iter().find(|text| self.concerns(text))) {
            self.finding.words.clone_from(words);
        }
    }

    fn is_decided(&self, began: Instant) -> bool {
        let is_late = |flow: &Flow| flow.failed_since(began).iter().any(|message| message.refusal.is_none());
        let may_be_too_late = self.stage.fault.leaves_a_way() && self.stage.flows.iter().any(is_late);
        if may_be_too_late && began.elapsed() < ARRIVES_WITHIN + 2 * FAILOVER {
            return false;
        }
        match &self.finding.stopped {
            Some((since, _)) => self.finding.told.iter().all(Option::is_some) || since.elapsed() > TOLD_WITHIN,
            None => began.elapsed() > CALM_FOR,
        }
    }

    fn judge(&mut self, began: Instant, alerts: &[Value]) {
        let mut mistakes = Vec::new();
        if self.finding.longest_wait > Some(ARRIVES_WITHIN) {
            mistakes.push("rule 5: a message is late".to_owned());
        }
        if let Some((since, _)) = &self.finding.stopped {
            let is_late = |told: &Option<Instant>| told.is_none_or(|at| at > *since + TOLD_WITHIN + LOOK_INTERVAL);
            let late = WITNESSES.iter().zip(&self.finding.told).filter(|(_, told)| is_late(told));
            mistakes.extend(late.map(|(witness, _)| format!("rule 1: {witness}")));
        } else if self.stage.flows.iter().all(|flow| flow.failed_since(began + FAILOVER).is_empty()) {
            let is_stuck = |flow: &Flow| flow.failed_since(began).iter().any(|message| message.refusal.is_none());
            if !self.stage.flows.iter().any(is_stuck) {
                let is_urgent = |text: &str| self.stage.fault.urgent_command().is_some_and(|one| text.contains(one));
                let concerning = alerts.iter().filter_map(alert_text).filter(|text| self.concerns(text));
                let wrong = concerning.filter(|text| !is_urgent(text));
                mistakes.extend(wrong.map(|text| format!("rule 2: {text}")));
            }
        }
        self.finding.mistakes.extend(mistakes);
    }

    /// What has not recovered since the fault `ended`.
    fn what_is_left(&self, ended: Instant, status: &Status, open_alerts: &[Value]) -> Option<String> {
        if self.stage.flows.iter().any(|flow| flow.arrived_in_a_row(ended) < 3) {
            return Some("mail does not flow".to_owned());
        }
        if !self.stage.fault.0.is_separate() && !status.is_success {
            return Some(format!("status says {}", status.json["warnings"]));
        }
        if let Some(name) = unready(status).next() {
            return Some(format!("{name} is not ready"));
        }
        let alerts = open_alerts.iter().map(|alert| format!("an alert is open: {}", alert["text"]));
        risks(status).into_iter().chain(alerts).find(|text| self.concerns(text))
    }
}

/// What the manual has an administrator do after the fault, on each machine.
fn step_of_manual(Fault(part, failure, _): Fault) -> Option<&'static str> {
    match (part, failure) {
        // docs/recovery.md. No person is quicker than this.
        (Part::Disk, Failure::ReadOnly) => Some("sleep 2; sudo systemctl restart posthouse-node"),
        // docs/smart-hosts.md: a refused login is not repeated soon, because that can lock the account.
        (Part::Password | Part::OauthSecret, _) => Some("posthousectl queue retry --all"),
        _ => None,
    }
}

/// The members that answer, and ask the fronts for no clients.
fn unready(status: &Status) -> impl Iterator<Item = &str> {
    let members = status.json["members"].as_array().into_iter().flatten();
    members.filter(|member| member["reachable"] == true && member["ready"] != true).map(|member| text(&member["name"]))
}

fn stops_mail(effect: &Value) -> bool {
    effect == "refused" || effect == "waits"
}

fn risks(status: &Status) -> Vec<String> {
    let risks = status.json["mail_risks"].as_array().into_iter().flatten();
    let stopping = risks.filter(|risk| !status.is_success && stops_mail(&risk["effect"]));
    stopping.map(|risk| format!("{}: {}", text(&risk["summary"]), text(&risk["cause"]))).collect()
}

/// The heading of the overview and its rows, if the heading says that mail is refused or waits.
fn rows(overview: &str) -> Vec<String> {
    if !["<h1>Mail is refused", "<h1>Mail waits"].iter().any(|heading| overview.contains(heading)) {
        return Vec::new();
    }
    let tags = Regex::new("<[^>]*>").unwrap();
    let part = |after: &str, until: &str| overview.split(after).nth(1).and_then(|rest| rest.split(until).next());
    let rows = part("Needs attention", "</section>").into_iter().flat_map(|list| list.split("</li>"));
    rows.chain(part("<h1>", "</div>")).map(|row| tags.replace_all(row, " ").to_lowercase()).collect()
}

fn alert_text(alert: &Value) -> Option<String> {
    stops_mail(&alert["severity"]).then(|| text(&alert["text"]).to_owned())
}

fn destructive_remedies(status: &Value) -> Vec<String> {
    let list = |field: &str| status[field].as_array().cloned().unwrap_or_default();
    let members = list("members");
    let answers = |member: &Value| member["reachable"] == true;
    let is_about_answering_node = |warning: &&Value| {
        let is_named = |member: &Value| text(&warning["object"]) == format!("node/{}", text(&member["name"]));
        members.iter().all(answers) || members.iter().any(|member| is_named(member) && answers(member))
    };

    let warnings = [list("mail_risks"), list("warning_details")].concat();
    let remedies = warnings.iter().filter(is_about_answering_node).flat_map(|warning| warning["remedies"].as_array());
    let commands = remedies.flatten().map(|remedy| text(&remedy["command"]));
    let destructive = commands.filter_map(|command| DESTRUCTIVE.iter().find(|words| command.contains(*words)));
    destructive.map(|words| format!("rule 3: {words}")).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Finding {
    pub fn stops_mail(&self) -> bool {
        self.stopped.is_some()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CELL {:<40} {:<5}", self.fault, if self.mistakes.is_empty() { "right" } else { "WRONG" })?;
        match &self.stopped {
            None => write!(f, " mail is accepted")?,
            Some((since, why)) => {
                let secs = |told: Option<Instant>| told.map(|at| at.saturating_duration_since(*since).as_secs());
                let told = self.told.map(|told| secs(told).map_or_else(|| "-".to_owned(), |secs| secs.to_string()));
                write!(f, " mail stops ({why}); told after {} s", told.join("/"))?;
            }
        }
        if let Some(wait) = self.longest_wait {
            write!(f, "; longest wait {} s", wait.as_secs())?;
        }
        if let Some(recovery) = self.recovery {
            write!(f, "; recovered after {} s", recovery.as_secs())?;
        }
        self.mistakes.iter().try_for_each(|mistake| write!(f, "; {mistake}"))?;
        if self.words.is_empty() { Ok(()) } else { write!(f, "\n       {}", self.words) }
    }
}
