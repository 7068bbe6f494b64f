//! The devices of all nodes as one list, with a verdict on each: refused, silent or new.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::OptionFuture;
use posthouse_client::devices::{attempt, is_about_address, is_about_limit};
use posthouse_core::records::devices::{DAYS, Device};
use posthouse_policy::connector::{OverQuota, RemoteIpRange, SMTP_PORT};
use posthouse_policy::limits::QuotaAccount;
use posthouse_policy::state::StateView;
use posthouse_proto::v1;
use posthouse_proto::words::{Decision, DeviceState};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::search_words::SearchWords;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::journal::{DAY_MS, Kind, Retention};
use posthouse_storage::sums::Reports;
use tonic::Status;

use super::reading::Reading;
use super::refusals::refusal_out;
use crate::config::explain::explain_ip;
use crate::context::Context;
use crate::input::{check_connector, limit, source};
use crate::peers::shared_addresses::shared_addresses;
use crate::problem::reject;

/// Days on which a device must have sent before a pause means anything.
const REGULAR_DAYS: usize = 5;
/// A device is new for so many days.
const NEW_DAYS: i64 = 7;

/// Lists the matching devices of all nodes, the last seen first.
pub(crate) async fn list(
    context: &Arc<Context>,
    request: v1::ListDevicesRequest,
) -> Result<v1::ListDevicesReply, Status> {
    let range = source(&request.client_ip)?;
    if !request.state.is_empty() && request.state() == DeviceState::Other {
        let cause = format!("\"{}\" is not refused, silent or new", request.state);
        return Err(reject("PH-DEVICE-001", "the state is not valid", cause));
    }
    if request.this_node_only {
        let (devices, complete) = read(context, range, true, &[Kind::DEVICE], 0).await;
        return Ok(v1::ListDevicesReply { devices, complete: Some(complete), ..Default::default() });
    }
    let filter = Filter::of(&context.view(), &request)?;
    let shared = OptionFuture::from(range.map(|_| shared_addresses(context)));
    // Whether a device is new depends on all the time before.
    let since = [&filter.seen_since, &filter.silent_since].into_iter().filter(|_| filter.new_since.is_empty());
    let since_ms = since.filter_map(|since| since.parse().ok()).min().map(jiff::Timestamp::as_millisecond);
    let days = match request.state() {
        DeviceState::Refused => 1,
        DeviceState::Silent => DAYS as i64,
        _ => Retention::DEVICE_MS / DAY_MS,
    };
    let found = read(
        context,
        range,
        false,
        &[Kind::DEVICE, Kind::REFUSED_DEVICE],
        since_ms.unwrap_or_else(|| now_ms() - days * DAY_MS),
    );
    let ((mut devices, v1::UsageScope { unreachable, gaps, .. }), shared) = tokio::join!(found, shared);
    let is_blind = |gap: &v1::RecordGap| {
        gap.to.is_empty() && unreachable.contains(&gap.node) && gap.from < rfc3339(now_ms() - DAY_MS)
    };
    let shared: Vec<String> = shared.into_iter().flat_map(|(found, _)| found).map(|found| found.address).collect();
    let now =
        Present { ms: now_ms(), day: context.journal.devices.day(now_ms()), has_all_nodes: !gaps.iter().any(is_blind) };
    let midnight = rfc3339(Reports::around(&context.journal.zone(), jiff::Unit::Day, now.ms).start);
    let view = context.view();
    let holding =
        context.quotas.list(&view.state).into_iter().filter(|(_, used)| used.action() == Some(OverQuota::Hold));
    let holding: HashMap<_, _> =
        holding.filter_map(|(account, used)| Some((account.client, used.reached()?))).collect();
    let context = Arc::clone(context);
    let reply = run_blocking(move || {
        let (new_since, refused_since) = (rfc3339(now.ms - NEW_DAYS * DAY_MS), rfc3339(now.ms - DAY_MS));
        for device in &mut devices {
            device.is_new = device.first_seen >= new_since;
            let was_refused = is_refused(device, &refused_since);
            let is_mended = was_refused && is_allowed_now(&context, &view, device).unwrap_or(false);
            let has_sent = device.last_refusal.as_ref().is_some_and(|refusal| refusal.time < device.last_sent);
            (device.is_refused, device.is_allowed_now) = (was_refused && !is_mended, is_mended && !has_sent);
            device.is_silent = now.has_all_nodes && is_silent(device, now);
            device.is_shared = shared.contains(&device.address);
            let user = Some(device.user.as_str()).filter(|user| !user.is_empty());
            let client =
                device.address.parse().map(|address| QuotaAccount::client_of(address, user)).unwrap_or_default();
            device.held_by_quota = holding.get(client.as_str()).cloned().unwrap_or_default();
        }
        let totals = Some(totals(&devices, now.day, &midnight));
        v1::ListDevicesReply { totals, ..page(&view, devices, &request, &filter, now) }
    });
    Ok(v1::ListDevicesReply { unreachable, gaps, ..reply.await })
}

/// The devices in `range`, and what their records of these `kinds` may lack since a time.
pub(crate) async fn read(
    context: &Context,
    range: Option<RemoteIpRange>,
    this_node_only: bool,
    kinds: &[Kind],
    since_ms: i64,
) -> (Vec<v1::Device>, v1::UsageScope) {
    let mut reading = Reading::begin(context, this_node_only).await;
    let (devices, only) = (context.journal.devices.clone(), reading.only.clone());
    let found = reading
        .read(move |store| Ok(devices.list(store, range, only.as_deref())?.into_iter().map(device_out).collect()))
        .await;
    (found, reading.scope(kinds, &(since_ms..i64::MAX)))
}

/// The connector, position and times of a request. The times are written like those of devices, so that they sort as text.
struct Filter {
    connector: String,
    seen_since: String,
    new_since: String,
    silent_since: String,
    after: Option<IpAddr>,
}

impl Filter {
    fn of(view: &StateView, request: &v1::ListDevicesRequest) -> Result<Self, Status> {
        check_connector(view, &request.connector)?;
        let time = |text: &str| match text {
            "" => Ok(String::new()),
            text => time_ms("PH-DEVICE-001", text).map(rfc3339),
        };
        Ok(Self {
            connector: request.connector.clone(),
            seen_since: time(&request.seen_since)?,
            new_since: time(&request.new_since)?,
            silent_since: time(&request.silent_since)?,
            after: source(request.after_address())?.map(|range| range.last()),
        })
    }

    fn matches(&self, device: &v1::Device, now: Present) -> bool {
        let used = device.uses.iter().map(|used| &used.connector);
        let mut connectors =
            used.chain([&device.connector]).chain(device.last_refusal.as_ref().map(|refusal| &refusal.connector));
        let is_silent = now.has_all_nodes && !device.last_sent.is_empty() && device.last_sent < self.silent_since;
        (self.connector.is_empty() || connectors.any(|connector| *connector == self.connector))
            && device.last_seen >= self.seen_since
            && device.first_seen >= self.new_since
            && (self.silent_since.is_empty() || is_silent)
    }
}

/// Parses a time of a request; `code` is that of the error.
pub(crate) fn time_ms(code: &str, text: &str) -> Result<i64, Status> {
    let time = text.parse::<jiff::Timestamp>();
    time.map(jiff::Timestamp::as_millisecond).map_err(|error| reject(code, format!("\"{text}\" is not a time"), error))
}

/// When verdicts are made.
#[derive(Clone, Copy)]
struct Present {
    ms: i64,
    day: i32,
    /// A device may send to a node of which nothing is known for more than a day.
    has_all_nodes: bool,
}

fn device_out((address, device): (IpAddr, Device)) -> v1::Device {
    let Device { first_ms, last_ms, last_message, last_refusal, refused_by, nodes, day, sent, refused, uses, .. } =
        device;
    let uses = uses.into_iter().map(|used| v1::ConnectorUse {
        connector: used.connector,
        last_sent: rfc3339(used.last_ms),
        last_outside: used.outside_ms.map(rfc3339).unwrap_or_default(),
    });
    // As released: only the counts of one node end with their last day.
    let counts = |counts: [u32; DAYS]| {
        counts[..counts.iter().rposition(|count| *count > 0 || nodes.len() > 1).map_or(0, |at| at + 1)].to_vec()
    };
    let last_refusal = last_refusal.map(|refusal| refusal_out(&refused_by, Arc::unwrap_or_clone(refusal)));
    let claimed_user = last_message.as_ref().map(|last| last.claimed_user.clone()).unwrap_or_default();
    let (helo, sender, connector, user, last_sent) = match (last_message, last_refusal.clone()) {
        (Some(last), _) => (last.helo, last.sender, last.connector, last.user, rfc3339(last.at_ms)),
        (None, Some(last)) => (last.helo, last.sender, last.connector, last.user, String::new()),
        (None, None) => Default::default(),
    };
    v1::Device {
        address: address.to_string(),
        helo,
        sender,
        connector,
        user,
        claimed_user,
        first_seen: rfc3339(first_ms),
        last_seen: rfc3339(last_ms),
        last_sent,
        last_refusal,
        day,
        sent: counts(sent),
        refused: counts(refused),
        uses: uses.collect(),
        ..v1::Device::default()
    }
}

/// Counts that begin with the day `first`, as those of `day` and each of the days before.
fn on_days(counts: &[u32], first: i32, day: i32) -> impl Iterator<Item = u32> {
    let at = move |ago: usize| usize::try_from(i64::from(first) - i64::from(day) + ago as i64).ok();
    (0..DAYS).map(move |ago| at(ago).and_then(|at| counts.get(at)).copied().unwrap_or(0))
}

/// A later message ends it, unless that only went to other recipients, or was within a limit, by the same connector.
fn is_refused(device: &v1::Device, since: &str) -> bool {
    device.last_refusal.as_ref().is_some_and(|refusal| {
        let was_recipient = !refusal.recipient.is_empty() && refusal.user == device.user;
        let may_last = (was_recipient || is_about_limit(refusal)) && refusal.connector == device.connector;
        refusal.time.as_str() >= since && (refusal.time >= device.last_sent || may_last)
    })
}

/// Whether the last attempt of a device, which was refused for its address or lacked an exception, would be
/// accepted now.
fn is_allowed_now(context: &Context, view: &StateView, device: &v1::Device) -> Option<bool> {
    let refusal =
        device.last_refusal.as_ref().filter(|refusal| is_about_address(refusal) || !refusal.needs.is_empty())?;
    let local = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), u16::try_from(refusal.port).ok()?);
    let connector = view.table.find(local, device.address.parse().ok()?, now_ms())?.connector;
    // The whole test would be too slow for the thousands of addresses of a port scan.
    let may_have_changed = match refusal.needs.parse() {
        Ok(exception) => connector.grants(exception),
        Err(_) => connector.name != refusal.connector || connector.relays_anonymously(),
    };
    if !may_have_changed {
        return Some(false);
    }
    let request = attempt(&device.address, Some(refusal));
    Some(explain_ip(view, &request, None, &context.quotas, &|_, _| None).ok()?.verdict() == Decision::Accept)
}

/// Whether a device has paused for twice its longest pause, and at least two days. After four weeks it counts as gone.
fn is_silent(device: &v1::Device, now: Present) -> bool {
    let days: Vec<usize> =
        device.sent.iter().enumerate().filter(|(_, count)| **count > 0).map(|(ago, _)| ago).collect();
    let longest = days.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(1) as i64;
    let is_between = |last_sent: jiff::Timestamp| {
        (2 * longest * DAY_MS..DAYS as i64 * DAY_MS).contains(&now.ms.saturating_sub(last_sent.as_millisecond()))
    };
    days.len() >= REGULAR_DAYS && device.last_sent.parse().is_ok_and(is_between)
}

/// The devices that the request asks for.
fn page(
    view: &StateView,
    mut devices: Vec<v1::Device>,
    request: &v1::ListDevicesRequest,
    filter: &Filter,
    now: Present,
) -> v1::ListDevicesReply {
    devices.retain(|device| filter.matches(device, now));
    devices.retain(|device| match request.state() {
        DeviceState::Refused => device.is_refused,
        DeviceState::Silent => device.is_silent,
        DeviceState::New => device.is_new,
        DeviceState::Other => true,
    });
    let text = request.text.trim().to_lowercase();
    if !text.is_empty() {
        let words = SearchWords::parse(&text);
        devices.retain(|device| {
            let texts = [&device.address, &device.helo, &device.sender, &device.user, &note(view, device)];
            let code = device.last_refusal.as_ref().and_then(|refusal| refusal.reply.split(' ').nth(1));
            code == Some(&text) || words.are_in(texts)
        });
    }
    let matched = devices.len() as u64;
    if request.after_address.is_some() {
        let address = |device: &v1::Device| device.address.parse::<IpAddr>().ok();
        devices.retain(|device| address(device) > filter.after);
        devices.sort_by_cached_key(address);
    } else {
        devices.sort_unstable_by(|a, b| (&b.last_seen, &a.address).cmp(&(&a.last_seen, &b.address)));
    }
    let is_cut = devices.len() > request.skip as usize + limit(request.limit);
    let devices = devices.into_iter().skip(request.skip as usize).take(limit(request.limit));
    let devices = devices.map(|device| v1::Device { note: note(view, &device), ..device }).collect();
    v1::ListDevicesReply { devices, matched, is_cut, ..Default::default() }
}

/// Who has sent today follows from the time, because the counts may be by the days of an earlier time zone.
fn totals(devices: &[v1::Device], today: i32, midnight: &str) -> v1::DeviceTotals {
    let count = |is: fn(&v1::Device) -> bool| devices.iter().filter(|device| is(device)).count() as u64;
    let mut totals = v1::DeviceTotals {
        all: devices.len() as u64,
        refused: count(|device| device.is_refused),
        silent: count(|device| device.is_silent),
        new: count(|device| device.is_new),
        messages_by_day: vec![0; DAYS],
        refusals_by_day: vec![0; DAYS],
        devices_by_day: vec![0; DAYS],
        today_by_connector: HashMap::new(),
    };
    for device in devices {
        let days = on_days(&device.sent, device.day, today).zip(on_days(&device.refused, device.day, today));
        for (ago, (sent, refused)) in days.enumerate() {
            totals.messages_by_day[ago] += u64::from(sent);
            totals.refusals_by_day[ago] += u64::from(refused);
            totals.devices_by_day[ago] += u64::from(ago > 0 && sent > 0);
        }
        if device.last_sent.as_str() >= midnight {
            totals.devices_by_day[0] += 1;
            *totals.today_by_connector.entry(device.connector.clone()).or_default() += 1;
        }
    }
    totals
}

/// The note of the range by which a device gets its connector on port 25, or else that of its login.
fn note(view: &StateView, device: &v1::Device) -> String {
    let of_range = || {
        let local = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), SMTP_PORT);
        let found = view.table.find(local, device.address.parse().ok()?, 0)?;
        let entry = view.state.allowlist.get(&found.connector.name)?.get(&found.range)?;
        Some(entry.value.note.clone()).filter(|note| !note.is_empty())
    };
    let of_login = || Some(view.state.credentials.get(&device.user)?.value.note.clone());
    of_range().or_else(|| of_login().filter(|_| !device.last_sent.is_empty())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: i32 = 20_000;
    const NOW: Present = Present { ms: TODAY as i64 * DAY_MS + DAY_MS / 2, day: TODAY, has_all_nodes: true };

    /// A device that sent last `ago` days before now. `days` has an `x` for each day with a message, the last first.
    fn sending(ago: i32, days: &str) -> v1::Device {
        v1::Device {
            address: "10.0.0.1".to_owned(),
            day: TODAY - ago,
            sent: days.chars().map(|day| u32::from(day == 'x')).collect(),
            last_sent: rfc3339(NOW.ms - i64::from(ago) * DAY_MS),
            ..v1::Device::default()
        }
    }

    #[test]
    fn silence_is_twice_the_longest_pause() {
        for (ago, days, expected) in [
            (1, "xxxxx", false),
            (2, "xxxxx", true),
            (9, "xxxx", false),
            (5, "xxxxx..xxxxx", false),
            (6, "xxxxx..xxxxx", true),
            (28, "xxxxx", false),
        ] {
            assert_eq!(is_silent(&sending(ago, days), NOW), expected, "{ago} {days}");
        }
    }

    #[test]
    fn a_later_message_ends_a_refusal_unless_it_proves_nothing() {
        for (time, recipient, connector, expected) in [
            ("5", "", "default", true),
            ("3", "", "default", false),
            ("3", "a@partner.example", "default", true),
            ("3", "a@partner.example", "printers", false),
            ("1", "a@partner.example", "default", false),
        ] {
            let (time, recipient) = (time.to_owned(), recipient.to_owned());
            let refusal = v1::Refusal { time, recipient, connector: "default".to_owned(), ..Default::default() };
            let (last_sent, connector) = ("4".to_owned(), connector.to_owned());
            let device = v1::Device { last_sent, connector, last_refusal: Some(refusal), ..Default::default() };
            assert_eq!(is_refused(&device, "2"), expected, "{device:?}");
        }
    }
}
