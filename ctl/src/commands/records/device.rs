//! `device`: the clients that nodes have seen, by address.

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use posthouse_client::devices::{refusal_in_words, state};
use posthouse_client::parse::{self, grouped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{Device, ListDevicesRequest};

use crate::commands::shared::nodes::complete_records;
use crate::commands::shared::noun::Noun;
use crate::commands::shared::paging::note_more;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{Cell, Rows, ago, or_dash};

/// `device …`.
#[derive(Debug, Subcommand)]
pub(crate) enum DeviceCommand {
    /// List the clients that sent or were refused, the last seen first
    List(ListArgs),
    /// Show one device
    Show { address: std::net::IpAddr },
}

/// Options of `device list`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl device list --state refused
  posthousectl device list --state silent
  posthousectl device list --connector legacy --since 2026-12-21 --new
  posthousectl device list --connector legacy --silent 7d
  posthousectl device list --search 'floor 3' -o wide

A device is an address. It is forgotten after 90 days without a session.")]
pub(crate) struct ListArgs {
    /// Only devices in this state
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Only devices that have sent through this connector, or were last refused by it
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Only devices that were seen since this time: 30d or 2026-12-21
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Only devices that were first seen since --since, or else within a week
    #[arg(long)]
    new: bool,
    /// Only devices that have sent, but not since this time: 7d
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    silent: Option<Timestamp>,
    /// Client address, range or network
    #[arg(long, alias = "client", value_name = "RANGE", default_value = "", hide_default_value = true)]
    client_ip: String,
    /// Words, each in the address, EHLO name, sender, login or note; 'floor 3' and '"goods in"' are phrases. Or the code
    /// of the last refusal, such as 5.7.54
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    search: String,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    /// within the last day, and no later message shows that this is over
    Refused,
    /// sent on 5 days or more, and has paused for twice its longest pause
    Silent,
    /// first seen within a week
    New,
}

pub(crate) async fn run(command: DeviceCommand, console: &Console) -> Result<Exit, Failure> {
    let ListArgs { state, connector, since, new, silent, client_ip, search, limit } = match command {
        DeviceCommand::List(args) => args,
        DeviceCommand::Show { address } => return show(&address.to_canonical().to_string(), console).await,
    };
    let text = |time: Option<Timestamp>| time.map(|time| time.to_string()).unwrap_or_default();
    let request = ListDevicesRequest {
        state: state.as_ref().map(parse::word).unwrap_or_default(),
        connector,
        seen_since: text(since),
        new_since: text(since.or_else(|| parse::past("7d").ok()).filter(|_| new)),
        silent_since: text(silent),
        client_ip,
        text: search,
        limit,
        ..ListDevicesRequest::default()
    };
    let mut client = console.client_in_zone().await?;
    let reply = client.read(rpc::ListDevices, &request).await?;
    console.out.list("device-list", &reply, "devices", "address", || rows(&reply.devices))?;
    note_more(reply.devices.len(), reply.matched, console.out.format);
    complete_records(console, &reply.gaps, &reply.unreachable)
}

async fn show(address: &str, console: &Console) -> Result<Exit, Failure> {
    let request = ListDevicesRequest { client_ip: address.to_owned(), limit: 1, ..ListDevicesRequest::default() };
    let reply = console.client_in_zone().await?.read(rpc::ListDevices, &request).await?;
    let found =
        Noun { name: "device", missing: "PH-DEVICE-002", list: "device list" }
            .find(reply.devices, address, |one| &one.address);
    if let Ok(device) = &found {
        console.out.show_with("device-show", device, "address", &in_words(device))?;
    }
    complete_records(console, &reply.gaps, &reply.unreachable)?;
    found.map(|_| Exit::Done)
}

/// The fields of a device that people cannot read as they are.
fn in_words(device: &Device) -> [(&'static str, String); 4] {
    let day = jiff::civil::date(1970, 1, 1).checked_add(jiff::SignedDuration::from_hours(24 * i64::from(device.day)));
    let refusal = device.last_refusal.as_ref().map(|refusal| {
        let parts = [ago(&refusal.time), refusal_in_words(refusal), refusal.cause.clone()];
        parts.join("; ").trim_end_matches("; ").to_owned()
    });
    let uses = Vec::from_iter(device.uses.iter().map(|used| format!("{} {}", used.connector, ago(&used.last_sent))));
    [
        ("day", day.map(|day| day.to_string()).unwrap_or_default()),
        ("last_refusal", refusal.unwrap_or_default()),
        ("uses", uses.join(", ")),
        // "No" would read as if the device were refused.
        ("is_allowed_now", if device.is_allowed_now { "yes" } else { "-" }.to_owned()),
    ]
}

fn rows(devices: &[Device]) -> Rows {
    let mut rows = Rows::new(&[
        "ADDRESS",
        "NAME",
        "!STATE",
        "LAST SENT",
        "~NOTE OR CAUSE",
        "+CONNECTOR",
        "+FROM",
        "+USER",
        "+>SENT IN 28 DAYS",
        "+FIRST SEEN",
    ]);
    for device in devices {
        let (tone, word) = state(device);
        let refusal = device.last_refusal.as_ref().filter(|_| device.is_refused);
        rows.push([
            device.address.as_str().into(),
            or_dash(&device.helo).into(),
            Cell::toned(tone, word),
            ago(&device.last_sent).into(),
            refusal
                .map_or_else(
                    || or_dash(if device.held_by_quota.is_empty() { &device.note } else { &device.held_by_quota }),
                    refusal_in_words,
                )
                .into(),
            or_dash(&device.connector).into(),
            or_dash(&device.sender).into(),
            or_dash(&device.user).into(),
            grouped(device.sent.iter().map(|count| u64::from(*count)).sum()).into(),
            ago(&device.first_seen).into(),
        ]);
    }
    rows
}
