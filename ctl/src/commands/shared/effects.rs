//! Asks before a change whose dry run shows an effect that the command does not name: addresses that gain relay, or
//! devices that stop. Only a person at a terminal is asked about devices, because a script removes what it names.

use posthouse_client::stopped;
use posthouse_proto::rpc::{HasWriteOptions, Payload, Rpc};
use posthouse_proto::v1::{RelayGain, StoppedDevices, WriteReply};

use crate::client::Client;
use crate::console::Console;
use crate::error::Failure;
use crate::mutation::gains_table;
use crate::output;

/// Tries a change, and asks if it has such an effect. A dry run asks nothing.
///
/// # Errors
/// When the answer is no, or there is no terminal to ask at.
pub(crate) async fn ask_first<Q: Payload + HasWriteOptions + Clone>(
    console: &Console,
    client: &mut Client,
    rpc: Rpc<Q, WriteReply>,
    request: &Q,
    what: &str,
) -> Result<(), Failure> {
    if request.clone().options_mut().dry_run {
        return Ok(());
    }
    match client.write(rpc, &trial(console, request)).await {
        Ok(tried) => confirm(console, &tried, what),
        // The change itself reports a refusal.
        Err(_) => Ok(()),
    }
}

/// The dry run of a request.
pub(crate) fn trial<Q: HasWriteOptions + Clone>(console: &Console, request: &Q) -> Q {
    let mut trial = request.clone();
    let options = trial.options_mut();
    options.dry_run = true;
    options.names_devices |= console.asks();
    trial
}

/// Asks if the answer to a [`trial`] has such an effect.
///
/// # Errors
/// When the answer is no, or there is no terminal to ask at.
pub(crate) fn confirm(console: &Console, tried: &WriteReply, what: &str) -> Result<(), Failure> {
    let effects = in_words(&tried.gains, tried.stopped.as_ref());
    if effects.is_empty() { Ok(()) } else { console.confirm(what, &effects.join("\n")) }
}

/// The lines of the question; none if there is nothing to ask.
pub(crate) fn in_words(gains: &[RelayGain], devices: Option<&StoppedDevices>) -> Vec<String> {
    let mut lines = Vec::new();
    if !gains.is_empty() {
        lines.push(format!("anonymous clients at these addresses may relay then:\n{}", gains_table(gains)));
    }
    if let Some(devices) = devices.filter(|devices| devices.count > 0) {
        lines.extend(stopped::summary(devices));
        lines.extend(stopped::lines(devices, output::ago).iter().map(|line| format!("  {line}")));
    }
    lines
}
