//! What all changes have in common: their flags, the wait until every node uses them, and the report.

use std::time::Duration;

use clap::Args;
use posthouse_client::messages::gaps_in_words;
use posthouse_client::{parse, stopped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    AwaitRevisionReply, AwaitRevisionRequest, RelayGain, StoppedDevices, WriteOptions, WriteReply,
};
use serde_json::{Map, Value, json};

use crate::client::{Client, WAIT_MARGIN};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Format, Out, Rows, addresses, or_dash};

/// Flags of every change.
#[derive(Clone, Debug, Args)]
pub(crate) struct WriteFlags {
    /// Reason, kept in the history
    #[arg(long, value_name = "TEXT", env = "POSTHOUSECTL_REASON", hide_env = true)]
    reason: Option<String>,
    /// Check and show the result without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Only if the object still has this revision; 0: only if it does not exist
    #[arg(long, value_name = "N")]
    pub(crate) if_revision: Option<u64>,
    /// Wait until every node uses the change [default: 30s]
    #[arg(long, value_name = "TIME", env = "POSTHOUSECTL_WAIT", hide_env = true, num_args = 0..=1,
          require_equals = true, default_missing_value = "30s", value_parser = parse::patience, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Return at once
    #[arg(long)]
    no_wait: bool,
}

/// Flags of changes to messages. These have no revision, and concern one node only.
#[derive(Clone, Debug, Args)]
pub(crate) struct MessageWriteFlags {
    /// Reason, kept in the logs and in the message tracking
    #[arg(long, value_name = "TEXT", env = "POSTHOUSECTL_REASON", hide_env = true)]
    reason: Option<String>,
    /// Show how many messages match without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl MessageWriteFlags {
    /// The options for a request.
    pub(crate) fn options(&self) -> WriteOptions {
        let reason = self.reason.clone().unwrap_or_default();
        WriteOptions { reason, dry_run: self.dry_run, ..WriteOptions::default() }
    }
}

/// How long to wait for a change without `--wait`.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);

impl WriteFlags {
    /// The options for a request.
    pub(crate) fn options(&self, accept_risk: bool) -> WriteOptions {
        WriteOptions {
            reason: self.reason.clone().unwrap_or_default(),
            if_revision: self.if_revision,
            dry_run: self.dry_run,
            accept_risk,
            cascade: false,
            keep_access: false,
            names_devices: self.dry_run,
        }
    }

    /// As [`Self::options`], but `--accept-risk` is refused without a reason.
    ///
    /// # Errors
    /// When the reason is missing.
    pub(crate) fn options_at_risk(&self, accept_risk: bool) -> Result<WriteOptions, Failure> {
        let options = self.options(accept_risk);
        if accept_risk && options.reason.trim().is_empty() {
            return Err(Failure::usage(
                "--accept-risk needs a reason",
                "the history keeps who accepted the risk, and why",
                "add --reason TEXT",
            ));
        }
        Ok(options)
    }

    fn wait(&self) -> Option<Duration> {
        if self.no_wait { None } else { Some(self.wait.unwrap_or(WAIT_DEFAULT)) }
    }
}

/// The addresses that gain relay, one range per line.
pub(crate) fn gains_table(gains: &[RelayGain]) -> String {
    let mut rows = Rows::new(&["RANGE", ">ADDRESSES", "CONNECTOR NOW", "THEN"]);
    for gain in gains {
        let count = addresses(&gain.range, &gain.addresses);
        rows.push([gain.range.clone(), count, or_dash(&gain.before), gain.after.clone()]);
    }
    rows.render(true, "  ")
}

/// Names the devices that a dry run found the change to stop, and the gaps of the records.
pub(crate) fn note_stopped(found: Option<&StoppedDevices>) {
    let Some(found) = found else { return };
    if let Some(summary) = stopped::summary(found) {
        output::note(&summary);
    }
    for line in stopped::lines(found, output::ago) {
        output::note(&format!("  {line}"));
    }
    for gap in gaps_in_words(&found.gaps, output::short_time) {
        output::note(&format!("! {gap}. {}", stopped::MAY_BE_MORE));
    }
}

/// What a change did, for its report.
pub(crate) struct Deed {
    /// `connector-create`: names the JSON schema.
    pub(crate) schema: &'static str,
    /// `connector "scanners"`.
    pub(crate) object: String,
    /// `created`.
    pub(crate) done: &'static str,
    /// More fields for the JSON.
    pub(crate) extra: Map<String, Value>,
    /// More lines of the text output, after the first.
    pub(crate) more: String,
    /// Replaces the whole text output.
    pub(crate) instead: Option<String>,
}

impl Deed {
    /// `noun "name" done`.
    pub(crate) fn new(schema: &'static str, noun: &str, name: &str, done: &'static str) -> Self {
        let extra = Map::from_iter([("name".to_owned(), Value::String(name.to_owned()))]);
        Self { schema, object: format!("{noun} \"{name}\""), done, extra, more: String::new(), instead: None }
    }
}

/// Waits as the flags require, and prints the report of the change.
///
/// # Errors
/// When a node has not confirmed in time, although the change is committed, or when the answer cannot be written.
pub(crate) async fn finish(
    console: &Console,
    client: &mut Client,
    flags: &WriteFlags,
    reply: WriteReply,
    deed: Deed,
) -> Result<Exit, Failure> {
    let waited = match flags.wait() {
        Some(limit) if !reply.dry_run => Some((limit, await_revision(client, console, reply.revision, limit).await)),
        _ => None,
    };
    report(console.out, &reply, &deed, waited.as_ref().and_then(|(_, answer)| answer.as_ref().ok()))?;
    match waited {
        None => Ok(Exit::Done),
        Some((_, Ok(answer))) if answer.missing.is_empty() => {
            if !answer.absent.is_empty() {
                output::note(&format!(
                    "not on {} yet: no clients are served there, and the change arrives before any are",
                    answer.absent.join(", ")
                ));
            }
            Ok(Exit::Done)
        }
        Some((_, Ok(answer))) => Err(Failure::new(
            Exit::TimedOut,
            code::NOT_CONFIRMED,
            format!("revision {} is committed, but not confirmed by {}", reply.revision, answer.missing.join(", ")),
            format!(
                "these nodes did not answer within {}; they use the change once they reach the leader",
                humantime::format_duration(Duration::from_millis(answer.elapsed_ms))
            ),
            "posthousectl cluster status",
        )),
        Some((_, Err(failure))) if failure.exit_code() == Exit::NotPermitted as u8 => {
            output::note("your own access has ended, so it is not confirmed that all nodes use the change");
            Ok(Exit::Done)
        }
        Some((_, Err(failure))) => Err(Failure::new(
            Exit::TimedOut,
            code::NOT_CONFIRMED,
            format!("revision {} is committed, but it is unknown which nodes use it", reply.revision),
            failure.render(Format::Table).trim_end().to_owned(),
            "posthousectl cluster status",
        )),
    }
}

/// Prints that there was nothing to change.
///
/// # Errors
/// When the answer cannot be written.
pub(crate) fn finish_unchanged(console: &Console, reply: WriteReply, deed: &Deed) -> Result<Exit, Failure> {
    report(console.out, &reply, deed, None)?;
    Ok(Exit::Done)
}

async fn await_revision(
    client: &mut Client,
    console: &Console,
    revision: u64,
    limit: Duration,
) -> Result<AwaitRevisionReply, Failure> {
    let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    let request = AwaitRevisionRequest { revision, timeout_ms };
    client.set_timeout(limit + WAIT_MARGIN);
    let answer = client.read(rpc::AwaitRevision, &request).await;
    client.set_timeout(console.global.timeout);
    answer
}

fn report(out: Out, reply: &WriteReply, deed: &Deed, waited: Option<&AwaitRevisionReply>) -> Result<(), Failure> {
    if out.format.is_json() {
        let nodes = waited.cloned().unwrap_or_default();
        let mut object = deed.extra.clone();
        object.extend([
            ("revision".to_owned(), json!(reply.revision)),
            ("changed".to_owned(), json!(reply.changed)),
            ("dry_run".to_owned(), json!(reply.dry_run)),
            ("warnings".to_owned(), json!(reply.warnings)),
            ("gains".to_owned(), json!(reply.gains)),
            ("waited".to_owned(), json!(waited.is_some())),
            ("confirmed".to_owned(), json!(nodes.confirmed)),
            ("missing".to_owned(), json!(nodes.missing)),
            ("absent".to_owned(), json!(nodes.absent)),
            ("elapsed_ms".to_owned(), json!(nodes.elapsed_ms)),
        ]);
        if reply.dry_run {
            object.extend([
                ("differences".to_owned(), json!(reply.differences)),
                ("has_more_differences".to_owned(), json!(reply.has_more_differences)),
                ("guard".to_owned(), json!(reply.guard)),
                ("stopped".to_owned(), json!(reply.stopped)),
            ]);
        }
        out.json(deed.schema, &object)?;
        return Ok(());
    }
    for warning in &reply.warnings {
        output::note(&format!("warning  {warning}"));
    }
    if !reply.gains.is_empty() {
        output::note(&format!("gained relay:\n{}", gains_table(&reply.gains)));
    }
    if let Some(guard) = &reply.guard {
        output::note(&format!("open-relay guard: {}", posthouse_client::history::guard_words(guard)));
    }
    note_stopped(reply.stopped.as_ref());
    if out.format == Format::Name && deed.extra.contains_key("name") {
        let name = deed.extra.get("name").and_then(Value::as_str).unwrap_or_default();
        output::text(&format!("{name}\n"))?;
        return Ok(());
    }
    if let Some(instead) = &deed.instead {
        output::text(instead)?;
        return Ok(());
    }
    output::text(&format!("{}\n{}", sentence(reply, deed, waited), deed.more))?;
    Ok(())
}

/// `connector "scanners" created   revision 41   on 3/3 nodes in 12 ms`.
fn sentence(reply: &WriteReply, deed: &Deed, waited: Option<&AwaitRevisionReply>) -> String {
    let Deed { object, done, .. } = deed;
    if reply.dry_run {
        let would = if reply.changed { format!("would be {done}") } else { "would not change".to_owned() };
        return format!("{object} {would}   dry run, nothing was changed   revision {}", reply.revision);
    }
    let done = if reply.changed { done } else { "unchanged" };
    let mut line = format!("{object} {done}   revision {}", reply.revision);
    if let Some(AwaitRevisionReply { confirmed, missing, absent, elapsed_ms }) = waited {
        let all = confirmed.len() + missing.len() + absent.len();
        if all > 0 {
            line.push_str(&format!("   on {}/{all} nodes in {elapsed_ms} ms", confirmed.len()));
        }
    }
    line
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn deed() -> Deed {
        Deed::new("connector-create", "connector", "x", "created")
    }

    fn reply(changed: bool, dry_run: bool) -> WriteReply {
        WriteReply { revision: 41, changed, dry_run, ..WriteReply::default() }
    }

    #[test]
    fn a_change_says_its_revision_and_where_it_is_used() {
        let nodes = |n: usize| (0..n).map(|i| format!("n{i}")).collect::<Vec<_>>();
        let waited =
            AwaitRevisionReply { confirmed: nodes(2), missing: vec!["n9".into()], absent: vec![], elapsed_ms: 12 };
        assert_eq!(
            sentence(&reply(true, false), &deed(), Some(&waited)),
            "connector \"x\" created   revision 41   on 2/3 nodes in 12 ms"
        );
        assert_eq!(sentence(&reply(true, false), &deed(), None), "connector \"x\" created   revision 41");
        assert_eq!(sentence(&reply(false, false), &deed(), None), "connector \"x\" unchanged   revision 41");
    }

    #[test]
    fn who_gains_relay_is_listed_with_both_connectors() {
        let gain = RelayGain {
            range: "10.1.0.0/16".into(),
            addresses: "65536".into(),
            before: "carve".into(),
            after: "wide".into(),
        };
        let text = gains_table(&[gain]);
        for word in ["10.1.0.0/16", "65,536", "carve", "wide"] {
            assert!(text.contains(word), "{word} is not in {text}");
        }
    }

    #[test]
    fn a_dry_run_never_says_that_something_was_done() {
        let text = sentence(&reply(true, true), &deed(), None);
        assert!(text.contains("would be created") && text.contains("nothing was changed"), "{text}");
    }

    #[test]
    fn waiting_is_the_default_and_can_be_turned_off() {
        let flags = |wait, no_wait| WriteFlags { reason: None, if_revision: None, dry_run: false, wait, no_wait };
        assert_eq!(flags(None, false).wait(), Some(WAIT_DEFAULT));
        assert_eq!(flags(Some(Duration::from_secs(5)), false).wait(), Some(Duration::from_secs(5)));
        assert_eq!(flags(None, true).wait(), None);
    }

    #[test]
    fn a_risk_without_a_reason_is_refused_here_already() {
        let mut flags =
            WriteFlags { reason: Some(" ".into()), if_revision: None, dry_run: false, wait: None, no_wait: false };
        assert_eq!(flags.options_at_risk(true).unwrap_err().exit_code(), Exit::Usage as u8);
        flags.reason = Some("migration".into());
        assert!(flags.options_at_risk(true).unwrap().accept_risk);
    }
}
