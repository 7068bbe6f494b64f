//! Looks at the cluster and tells the receivers. The leader does it; without a leader, each node tells only that.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use metrics::{counter, describe_counter};
use posthouse_policy::advice::Warning;
use posthouse_policy::route::{Alert, AlertFormat};
use posthouse_policy::state::{Change, OpenWarnings};
use tokio::time::{Instant, sleep};

use super::events::{Event, EventState, NO_LEADER, Pace, Seen};
use crate::Context;
use crate::status::quotas;

/// Requests to receivers of alerts, by result.
const ALERTS: &str = "posthouse_alerts_total";
/// Pause between two looks at the quotas, and between two requests to a receiver.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two looks at the whole cluster.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// Alertmanager ends an alert that is not repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// What this node knows of one receiver.
#[derive(Default)]
struct Receiver {
    pace: Pace,
    /// While this node leads: what the receiver was told. The state follows it.
    open: Option<OpenWarnings>,
    /// What this node has told the receiver without a leader.
    own: OpenWarnings,
    repeated_at: Option<Instant>,
}

/// Runs until the node stops.
pub(crate) async fn watch<F: Future<Output = Vec<Warning>>>(context: &Context, all_warnings: impl Fn() -> F) {
    describe_counter!(ALERTS, "Requests to receivers of alerts, by result.");
    for result in ["sent", "failed"] {
        counter!(ALERTS, "result" => result).absolute(0);
    }
    let (mut receivers, mut views) = (BTreeMap::<String, Receiver>::new(), context.raft.view());
    let (mut own, mut led) = (Seen::new(Instant::now()), None::<(u64, Seen, Instant)>);
    loop {
        if views.wait_for(|view| !view.state.alerts.is_empty()).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
        let raft = context.raft.status();
        let is_alone = !(context.is_removed() || raft.has_leader && raft.has_quorum_recently);
        own.note(is_alone.then(|| without_leader(&context.node_name)), Instant::now());
        let term = raft.leads_in().filter(|_| !is_alone);
        if term != led.as_ref().map(|(term, ..)| *term) {
            led = term.map(|term| (term, Seen::new(Instant::now()), Instant::now()));
            receivers.values_mut().for_each(|receiver| receiver.open = None);
        }
        if let Some((_, seen, survey_at)) = &mut led {
            let is_due = Instant::now() >= *survey_at;
            let warnings = if is_due { all_warnings().await } else { quotas::warnings(context) };
            seen.note(warnings.iter().filter_map(Event::of_warning), Instant::now());
            if is_due {
                *survey_at = Instant::now() + SURVEY_INTERVAL;
            }
        }
        let view = context.view();
        receivers.retain(|name, _| view.state.alerts.contains_key(name));
        view.state.alerts.keys().for_each(|name| _ = receivers.entry(name.clone()).or_default());
        let (seen, now) = (led.as_ref().map(|(_, seen, _)| seen), Instant::now());
        let each = receivers.values_mut().zip(view.state.alerts.values());
        join_all(each.map(|(receiver, alert)| serve(context, &alert.value, receiver, (&own, seen), now))).await;
    }
}

fn without_leader(node: &str) -> Event {
    let text = format!("{node} has no leader: it cannot reach a majority of the voters");
    Event::began(format!("{NO_LEADER}:{node}"), &text, "posthousectl status".to_owned())
}

/// Sends a receiver at most one event. `seen` has the warnings of the cluster if this node leads.
async fn serve(
    context: &Context,
    alert: &Alert,
    receiver: &mut Receiver,
    (own, seen): (&Seen, Option<&Seen>),
    now: Instant,
) {
    let stored =
        context.view().state.open_warnings.get(&alert.name).map(|found| found.value.clone()).unwrap_or_default();
    let Receiver { pace, open, own: told_alone, repeated_at } = receiver;
    if repeated_at.is_none_or(|at| now - at >= REPEAT_INTERVAL) {
        *repeated_at = Some(now);
        let events: Vec<Event> =
            own.again(told_alone).chain(seen.into_iter().flat_map(|seen| seen.again(&stored))).collect();
        if !events.is_empty()
            && super::target(context, alert).is_ok_and(|target| target.format == AlertFormat::Alertmanager)
        {
            send(context, alert, &events).await;
        }
    }
    if let Some(event) = own.next(told_alone, false, now) {
        return tell(context, alert, pace, told_alone, event).await;
    }
    let Some(seen) = seen else { return };
    let open = open.get_or_insert_with(|| stored.clone());
    if let Some(event) = seen.next(open, alert.mail_risks_only, now) {
        tell(context, alert, pace, open, event).await;
    }
    if *open != stored {
        // After a failure the next turn tries again.
        let change = Change::PutOpenWarnings { alert: alert.name.clone(), warnings: open.clone() };
        _ = context.raft.propose(context.raft.own_command(change)).await;
    }
}

async fn tell(context: &Context, alert: &Alert, pace: &mut Pace, open: &mut OpenWarnings, event: Event) {
    if !pace.allows(Instant::now()) {
        return;
    }
    let is_sent = send(context, alert, std::slice::from_ref(&event)).await;
    pace.note(is_sent, Instant::now());
    match event.state {
        _ if !is_sent => {}
        EventState::Ended => _ = open.remove(&event.key),
        _ => _ = open.insert(event.key, event.text),
    }
}

/// Returns whether the receiver has taken the events.
async fn send(context: &Context, alert: &Alert, events: &[Event]) -> bool {
    let view = context.view();
    let sent = super::send(context, alert, events).await;
    context.alert_results.note(&view.state, &alert.name, sent.as_ref().err());
    counter!(ALERTS, "result" => if sent.is_ok() { "sent" } else { "failed" }).increment(1);
    sent.inspect_err(|error| tracing::warn!(alert = %alert.name, %error, "an alert could not be sent")).is_ok()
}
