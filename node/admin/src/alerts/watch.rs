//! Looks at the cluster and tells the receivers. The leader does it; [`alone`] has what a node tells without one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use metrics::{counter, describe_counter};
use posthouse_policy::advice::Warning;
use posthouse_policy::route::{Alert, AlertFormat, HttpsUrl};
use posthouse_policy::state::{Change, OpenWarnings};
use posthouse_proto::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::alone;
use super::events::{Event, EventState, Pace, Seen};
use crate::context::Context;
use crate::quotas;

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
    /// Where it was told.
    url: Option<HttpsUrl>,
}

impl Receiver {
    /// A new URL is told what is open.
    fn note_url(&mut self, url: HttpsUrl, leads: bool) {
        if self.url.as_ref().is_some_and(|before| *before != url) {
            self.own.clear();
            self.open = if leads { Some(OpenWarnings::default()) } else { None };
        }
        self.url = Some(url);
    }
}

/// Runs until the node stops.
pub(crate) async fn watch<F>(context: &Context, survey: impl Fn() -> F)
where
    F: Future<Output = (v1::ClusterStatusReply, Vec<Warning>)>,
{
    describe_counter!(ALERTS, "Requests to receivers of alerts, by result.");
    for result in ["sent", "failed"] {
        counter!(ALERTS, "result" => result).absolute(0);
    }
    let path = context.data_dir.join(alone::FILE);
    let (saved, to_save) = watch::channel(alone::load(path.clone()).await);
    tokio::select! {
        () = tell_all(context, survey, saved) => {}
        () = alone::keep_saved(path, to_save) => {}
    }
}

async fn tell_all<F>(context: &Context, survey: impl Fn() -> F, saved: watch::Sender<alone::Told>)
where
    F: Future<Output = (v1::ClusterStatusReply, Vec<Warning>)>,
{
    let restored =
        saved.borrow().clone().into_iter().map(|(name, own)| (name, Receiver { own, ..Receiver::default() }));
    let mut receivers: BTreeMap<String, Receiver> = restored.collect();
    let mut views = context.raft.view();
    let (mut own, mut led) = (Seen::new(Instant::now()), None::<(u64, Seen)>);
    let mut survey_at = Instant::now();
    loop {
        if views.wait_for(|view| !view.state.alerts.is_empty()).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
        let raft = context.raft.status();
        let is_alone = !(context.is_removed() || raft.has_leader && raft.has_quorum_recently);
        let term = raft.leads_in().filter(|_| !is_alone);
        if term != led.as_ref().map(|(term, ..)| *term) {
            led = term.map(|term| (term, Seen::new(Instant::now())));
            receivers.values_mut().for_each(|receiver| receiver.open = None);
        }

        let mut surveyed = None;
        if (is_alone || led.is_some()) && Instant::now() >= survey_at {
            surveyed = Some(survey().await);
            survey_at = Instant::now() + SURVEY_INTERVAL;
        }
        let without_leader = surveyed.iter().filter(|_| is_alone);
        let events = without_leader.flat_map(|(status, warnings)| alone::events(&context.node_name, status, warnings));
        own.note(events, Instant::now());
        if let Some((_, seen)) = &mut led {
            let warnings = surveyed.map_or_else(|| quotas::warnings(context), |(_, warnings)| warnings);
            seen.note(warnings.iter().filter_map(Event::of_warning), Instant::now());
        }

        let view = context.view();
        receivers.retain(|name, _| view.state.alerts.contains_key(name));
        view.state.alerts.keys().for_each(|name| _ = receivers.entry(name.clone()).or_default());
        let (seen, now) = (led.as_ref().map(|(_, seen)| seen), Instant::now());
        let each = receivers.values_mut().zip(view.state.alerts.values());
        join_all(each.map(|(receiver, alert)| serve(context, &alert.value, receiver, (&own, seen), now))).await;

        let with_open = receivers.iter().filter(|(_, receiver)| !receiver.own.is_empty());
        let told: alone::Told = with_open.map(|(name, receiver)| (name.clone(), receiver.own.clone())).collect();
        if told != *saved.borrow() {
            saved.send_replace(told);
        }
    }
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
    if let Ok(target) = super::target(context, alert) {
        receiver.note_url(target.url, seen.is_some());
    }
    let Receiver { pace, open, own: told_alone, repeated_at, .. } = receiver;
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
