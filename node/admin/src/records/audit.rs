//! Writes and lists the audit trail. The node that a person calls records the call; a call between members is part of
//! such a call, and is not recorded again.

use posthouse_core::records::audit::{Action, Repeat, read_actions};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_proto::v1::record_request::Kind as PageKind;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::journal::Kind;
use posthouse_storage::spool::cut;
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Status;

use super::page::Page;
use super::period::period;
use super::reading::Reading;
use crate::context::Context;
use crate::input::limit;
use crate::problem::carried;
use crate::rights::Actor;

/// Of each field, so that a long field cannot hide another.
const FIELD_BYTES_MAX: usize = 1000;
const KINDS: [Kind; 2] = [Kind::AUDIT, Kind::SEARCH];
/// The actions that only look, and the mark of a dry run.
const SEARCHES: [&str; 9] = [
    "audit",
    "device list",
    "message trace",
    "queue list",
    "queue quarantine list",
    "queue show",
    "report",
    "session refused",
    DRY_RUN,
];
const DRY_RUN: &str = " (dry run)";
pub(crate) const BACKUP: &str = "backup create";
const DOWNLOAD: &str = "export";
/// The word that finds all of [`SEARCHES`].
const SEARCH: &str = "search";
const REFUSAL: &str = "not permitted";

/// A call that is under way. It is recorded also if the caller goes away.
pub(crate) struct Audit<'a> {
    context: &'a Context,
    /// `None`: nothing is left to record.
    action: Option<Action>,
    repeat: Repeat,
    /// Whether the answer waits until a second node has the entry.
    waits: bool,
}

impl<'a> Audit<'a> {
    /// A search, or a look at one message.
    pub(crate) fn search(context: &'a Context, actor: &Actor, name: &str, request: &impl Serialize) -> Self {
        debug_assert!(SEARCHES.contains(&name), "{name}");
        Self::begin(context, actor, name, Repeat::Search, serde_json::to_value(request).unwrap_or_default())
            .unless_for_page(actor)
    }

    /// An export of a list. A page records its download itself.
    pub(crate) fn export(context: &'a Context, actor: &Actor, name: &str, request: &impl Serialize) -> Self {
        Self::action(context, actor, name, request).unless_for_page(actor)
    }

    /// An export or a change. All fields of `request` are recorded, except the secret fields of the API.
    pub(crate) fn action(context: &'a Context, actor: &Actor, name: &str, request: &impl Serialize) -> Self {
        let audit = Self::begin(context, actor, name, Repeat::Never, serde_json::to_value(request).unwrap_or_default());
        // The dry run of a review is a part of the change that follows.
        if audit.waits { audit } else { audit.unless_for_page(actor) }
    }

    fn unless_for_page(mut self, actor: &Actor) -> Self {
        if actor.is_for_page {
            self.action = None;
            self.waits = false;
        }
        self
    }

    fn begin(context: &'a Context, actor: &Actor, name: &str, repeat: Repeat, request: Value) -> Self {
        let (is_dry_run, at_ms) = (request["options"]["dry_run"] == true, now_ms());
        let ago = request["since_secs"]
            .as_i64()
            .filter(|secs| *secs > 0)
            .map(|secs| at_ms.saturating_sub(secs.saturating_mul(1000)));
        let action = Action {
            at_ms,
            who: actor.who.clone(),
            role: actor.right.role().to_owned(),
            from: posthouse_core::rpc::host_of(&actor.from).map_or_else(|| actor.from.clone(), |host| host.to_string()),
            action: format!("{name}{}", if is_dry_run { DRY_RUN } else { "" }),
            filter: fields(&request).join(" "),
            since_ms: request["since_ms"].as_i64().or(ago).filter(|since_ms| *since_ms > 0),
            until_ms: request["until_ms"].as_i64(),
            count: 0,
            error: "the caller did not wait for the result".to_owned(),
        };
        let waits = repeat == Repeat::Never && !is_dry_run && !actor.is_member;
        let repeat = match (waits, is_set(&request["after"])) {
            (true, false) => Repeat::Never,
            (true, true) => Repeat::NextPage,
            (false, false) => Repeat::Search,
            (false, true) => Repeat::NextOfSearch,
        };
        Self { context, action: (!actor.is_member).then_some(action), repeat, waits }
    }

    /// Adds a field that only the result has.
    pub(crate) fn note(&mut self, name: &str, value: &str) {
        if let Some(action) = &mut self.action {
            action.filter = format!("{} {name}={}", action.filter, Value::from(value)).trim_start().to_owned();
        }
    }

    /// Records the result. `count` is what the call has found or changed.
    pub(crate) async fn end<T>(self, result: Result<T, Status>, count: impl FnOnce(&T) -> usize) -> Result<T, Status> {
        self.end_test(result, |reply| Some(count(reply))).await
    }

    /// As [`Self::end`], for a call whose answer may say that it has failed. Then `count` is `None`.
    pub(crate) async fn end_test<T>(
        mut self,
        result: Result<T, Status>,
        count: impl FnOnce(&T) -> Option<usize>,
    ) -> Result<T, Status> {
        let (count, error) = match &result {
            Ok(reply) => count(reply).map_or_else(|| (0, "failed".to_owned()), |count| (count as u64, String::new())),
            Err(status) => (0, carried(status).map_or_else(|| status.code().to_string(), |problem| problem.code)),
        };
        // A refusal by role has an entry of its own.
        if error == code::MISSING_RIGHT {
            self.action = None;
            return result;
        }
        self.close(count, error).await?;
        result
    }

    async fn close(mut self, count: u64, error: String) -> Result<(), Status> {
        if let Some(action) = self.action.take() {
            self.context.journal.audit.record(Action { count, error, ..action }, self.repeat);
            if self.context.journal.is_ending() {
                return Err(Status::unavailable("this node has stopped, and cannot write the audit log"));
            }
        }
        if self.waits {
            self.context.journal.replicate().await;
        }
        Ok(())
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        if let Some(action) = self.action.take() {
            self.context.journal.audit.record(action, self.repeat);
        }
    }
}

/// Whether the caller's role does not include the call.
pub(crate) fn is_refusal(status: &Status) -> bool {
    carried(status).is_some_and(|problem| problem.code == code::MISSING_RIGHT)
}

/// Records a refusal by role. `asked` names the call or page; repeats add up.
pub(crate) fn refusal(context: &Context, actor: &Actor, asked: &Value) {
    if let Some(action) = Audit::begin(context, actor, REFUSAL, Repeat::Failure, asked.clone()).action.take() {
        context
            .journal
            .audit
            .record(Action { count: 1, error: code::MISSING_RIGHT.to_owned(), ..action }, Repeat::Failure);
    }
}

/// Records what a person did with a page of the console.
pub(crate) async fn page(context: &Context, actor: &Actor, request: v1::RecordRequest) -> Result<(), Status> {
    let mut asked = json!({"fields": request.fields, "since_ms": request.since_ms, "until_ms": request.until_ms});
    let (name, repeat) = match request.kind() {
        PageKind::Search => (request.search.as_str(), Repeat::Search),
        PageKind::Download | PageKind::MoreRows => (DOWNLOAD, Repeat::Never),
        PageKind::Refusal => {
            refusal(context, actor, &asked);
            return Ok(());
        }
    };
    asked["after"] = (request.kind() == PageKind::MoreRows).into();
    let mut audit = Audit::begin(context, actor, name, repeat, asked);
    audit.waits &= request.kind() == PageKind::Download;
    audit.close(request.count, request.error).await
}

/// Records a sign-in or sign-out. An unknown name is left out, because it may be a password in the wrong field.
pub(crate) fn visit(context: &Context, name: &str, (user, from): (&str, &str), method: &str, error: &str) {
    let view = context.view();
    let person =
        view.state.administrators.values().map(|found| &found.value).filter(|one| one.name.eq_ignore_ascii_case(user));
    let person = person.max_by_key(|person| person.name == user);
    let action = Action {
        at_ms: now_ms(),
        who: person.map(|person| person.name.clone()).unwrap_or_default(),
        role: person.map_or("", |person| person.role.as_str()).to_owned(),
        from: from.to_owned(),
        action: name.to_owned(),
        filter: if method.is_empty() { String::new() } else { format!("method={method}") },
        count: 1,
        error: error.to_owned(),
        ..Action::default()
    };
    context.journal.audit.record(action, if error.is_empty() { Repeat::Never } else { Repeat::Failure });
}

/// The fields of a request that say what is meant, as `sender="a@corp.example"`.
fn fields(request: &Value) -> Vec<String> {
    const LEFT_OUT: [&str; 10] = [
        "after",
        "without",
        "in_pages",
        "limit",
        "this_node_only",
        "dry_run",
        "since_secs",
        "since_ms",
        "until_ms",
        "with_device_names",
    ];
    let set = request
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, value)| is_set(value) && !LEFT_OUT.contains(&name.as_str()));
    let words = set.flat_map(|(name, value)| match value {
        Value::Object(_) => fields(value),
        Value::Bool(_) => vec![name.clone()],
        _ => vec![format!("{name}={}", cut(&value.to_string(), FIELD_BYTES_MAX))],
    });
    words.collect()
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(is_on) => *is_on,
        Value::Number(_) => *value != 0,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

pub(crate) async fn list(context: &Context, request: v1::ListActionsRequest) -> Result<v1::ListActionsReply, Status> {
    let page = Page::parse(&request.after, limit(request.limit))?;
    let whole = period(request.since_ms, request.until_ms)?;
    let period = whole.start..page.until_ms().map_or(whole.end, |end| end.clamp(whole.start + 1, whole.end));
    let parts = [request.who, request.action, request.filter].map(|part| part.to_lowercase());
    // An answer without searches has no gap where only searches were deleted.
    let has_searches = parts[1] == SEARCH || SEARCHES.iter().any(|name| name.contains(&parts[1]));
    let is_wanted = move |one: &Action| {
        let action = match parts[1].as_str() {
            // A backup is an export too, under its released name.
            DOWNLOAD if one.action == BACKUP => DOWNLOAD,
            SEARCH if SEARCHES.contains(&one.action.as_str()) => SEARCH,
            _ => &one.action,
        };
        [&one.who, action, &one.filter].iter().zip(&parts).all(|(text, part)| text.to_lowercase().contains(part))
    };
    let (mut reading, read) = (Reading::begin(context, false).await, period.clone());
    let found = reading.read(move |store| read_actions(store, &KINDS, &read, page.to_read(), is_wanted)).await;
    let v1::UsageScope { gaps, unreachable, .. } =
        reading.scope(if has_searches { &KINDS } else { &KINDS[..1] }, &period);
    let actions = found.into_iter().map(|(node, found)| {
        let Action { at_ms, who, role, from, action, filter, since_ms, until_ms, count, error } = found;
        let [since, until] = [since_ms, until_ms].map(|at_ms| at_ms.map(rfc3339).unwrap_or_default());
        v1::Action { time: rfc3339(at_ms), who, role, from, node, action, filter, since, until, count, error }
    });
    let mut actions: Vec<_> = actions.collect();
    let next = page.cut(&mut actions, |action| &action.time);
    Ok(v1::ListActionsReply { actions, is_cut: !next.is_empty(), next, gaps, unreachable })
}
