//! Alerts by HTTPS, because mail about a stuck queue would stay in that queue. This file has the receivers in the Admin
//! API.

mod events;
mod watch;

use std::time::Duration;

use posthouse_policy::route::{Alert, HttpsUrl};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, SealedSecret, SecretName, StateView};
use posthouse_proto::v1;
use tonic::Status;
pub use watch::watch;

use self::events::{Event, EventState};
use super::peers::test_everywhere;
use super::problem::{internal, not_found, reject};
use super::write::{Actor, merged_write};
use super::{Context, convert};

const MISSING: &str = "PH-ALERT-001";
const INVALID: &str = "PH-ALERT-003";
/// Time limit of a test, below that for another node's answer.
const TEST_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutAlertRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutAlertRequest { alert, create, url, options } = request;
    let from = alert.unwrap_or_default();
    let name = from.name.trim();
    // The error of the parser would repeat the secret.
    let wrong =
        || reject(INVALID, "the URL is not valid", "it must begin with https://, and have no spaces and no login");
    let url = match url.as_deref().map(str::trim) {
        None if create => return Err(wrong()),
        None => None,
        Some(text) => {
            let host = text.parse::<HttpsUrl>().map_err(|_| wrong())?.authority();
            let sealed = context.data_key.seal(&SecretName::AlertUrl { alert: name }.context(), text.as_bytes());
            Some((sealed.map_err(|error| internal("the URL cannot be sealed", error))?.0, host))
        }
    };
    merged_write!(context, actor, options, |view| {
        let found = view.state.alerts.get(name).filter(|_| !create);
        let mut alert =
            found.map_or_else(|| Alert { name: name.to_owned(), ..Alert::default() }, |found| (*found.value).clone());
        convert::merge_settings(INVALID, &mut alert, &from)?;
        convert::check_authorities(INVALID, &alert.tls_ca)?;
        if let Some(url) = &url {
            (alert.sealed_url, alert.host) = url.clone();
        }
        (Change::PutAlert { create, alert }, found.map(|found| found.revision), vec![])
    })
}

pub(super) fn list(view: &StateView) -> v1::ListAlertsReply {
    let alerts = view.state.alerts.iter().map(|(name, found)| v1::Alert {
        name: name.clone(),
        host: found.value.host.clone(),
        open: view.state.open_warnings.get(name).into_iter().flat_map(|open| open.value.keys().cloned()).collect(),
        revision: found.revision,
        ..found.value.message()
    });
    v1::ListAlertsReply { alerts: alerts.collect(), revision: view.revision }
}

pub(super) async fn test(context: &Context, request: v1::TestRequest) -> Result<v1::TestReply, Status> {
    let view = context.view();
    let alert = &view.state.alerts.get(&request.name).ok_or_else(|| not_found(MISSING, "alert", &request.name))?.value;
    let here = async {
        let text = format!("this is a test from node {}", context.node_name);
        let event = Event::plain("test", EventState::Test, &text);
        let sent = tokio::time::timeout(TEST_TIMEOUT, send(context, alert, &event)).await;
        let sent = sent.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        let (node, server) = (context.node_name.clone(), alert.host.clone());
        let result =
            v1::TestResult { node, server, ok: sent.is_ok(), detail: sent.err().unwrap_or_else(|| "sent".into()) };
        v1::TestReply { results: vec![result], ..Default::default() }
    };
    Ok(test_everywhere(context, &request, here, |mut client, asked| async move { client.test_alert(asked).await })
        .await)
}

async fn send(context: &Context, alert: &Alert, event: &Event) -> Result<(), String> {
    let url = context
        .data_key
        .open(&SecretName::AlertUrl { alert: &alert.name }.context(), &SealedSecret(alert.sealed_url.clone()));
    let url = String::from_utf8(url.map_err(|error| error.to_string())?).unwrap_or_default();
    let url = url.parse().map_err(|_| "the stored URL is not valid")?;
    let cluster = context.view().state.facts.as_ref().map(|facts| facts.name.clone()).unwrap_or_default();
    context.queue.outbound().post_alert(alert, &url, event.json(&cluster)).await
}
