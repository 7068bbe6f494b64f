//! For the form of a connector: which devices have used it lately, and how many of them each stricter choice would stop.

use maud::{Html, html};
use posthouse_client::stopped::MAY_BE_MORE;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::connector_choices::stricter;
use crate::failure::Failure;
use crate::ui::parts::{answer, record_gaps};
use crate::visit::Visit;

const DAYS: i64 = 30;
/// The most that the service lists.
const DEVICES_MAX: u32 = 10_000;

pub(super) struct Use {
    pub(super) devices: Vec<v1::Device>,
    /// Names what the records lack; empty if they lack nothing.
    pub(super) gaps: Html,
    pub(super) stopped_by_tls: u64,
    pub(super) stopped_by_own_domains: u64,
    pub(super) stopped_by_login: u64,
}

impl Use {
    pub(super) async fn of(visit: &Visit, connector: &v1::Connector) -> Result<Self, Failure> {
        let since = format!("{:.3}", jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24 * DAYS));
        let request = v1::ListDevicesRequest {
            connector: connector.name.clone(),
            seen_since: since.clone(),
            limit: DEVICES_MAX,
            ..Default::default()
        };
        let (listed, stopped_by_tls, stopped_by_own_domains, stopped_by_login) = tokio::join!(
            visit.scan(visit.ask(rpc::ListDevices, &request)),
            stopped_by(visit, connector, None),
            stopped_by(visit, connector, Some("internal")),
            stopped_by(visit, connector, Some("none")),
        );
        let v1::ListDevicesReply { mut devices, gaps, unreachable, is_cut, .. } = listed?;

        let gaps = html! {
            (record_gaps(&gaps, &unreachable, MAY_BE_MORE))
            @if is_cut { (answer(Tone::Warning, "The records do not name every device.", MAY_BE_MORE)) }
        };
        let is_recent = |used: &v1::ConnectorUse| used.connector == connector.name && used.last_sent >= since;
        devices.retain(|device| device.uses.iter().any(is_recent));
        Ok(Self { devices, gaps, stopped_by_tls, stopped_by_own_domains, stopped_by_login })
    }
}

/// By a dry run of the choice. If the cluster refuses the choice, it stops no device, and its review says why.
async fn stopped_by(visit: &Visit, connector: &v1::Connector, relay: Option<&str>) -> u64 {
    let Ok(changed) = stricter(connector, relay) else { return 0 };
    let options = v1::WriteOptions { dry_run: true, names_devices: true, ..Default::default() };
    let request = v1::PutConnectorRequest { connector: Some(changed), create: false, options: Some(options) };
    let reply = visit.ask(rpc::PutConnector, &request).await;
    reply.ok().and_then(|reply| reply.stopped).map_or(0, |stopped| stopped.count)
}
