//! The names that devices gave last (EHLO). Reports store only their addresses, and so does the tracking of nodes
//! before 0.5.0.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use posthouse_core::records::devices::Device;
use posthouse_policy::connector::RemoteIpRange;

use super::reading::Reading;
use crate::context::Context;
use crate::context::silent_nodes::patience;

/// For more addresses it is faster to read all devices.
const LOOKUPS_MAX: usize = 200;

/// The names of these addresses. A reply is complete without them, so a slow disk only leaves them out.
pub(crate) async fn of(context: &Context, addresses: BTreeSet<IpAddr>) -> HashMap<String, String> {
    let devices = context.journal.devices.clone();
    let read = context.journal.read(move |store| {
        let ranges = match addresses.len() {
            ..=LOOKUPS_MAX => addresses.iter().map(|address| Some(RemoteIpRange::single(*address))).collect(),
            _ => vec![None],
        };
        let mut names = HashMap::new();
        for range in ranges {
            let found =
                devices.list(store, range, None)?.into_iter().filter(|(address, _)| addresses.contains(address));
            names.extend(found.map(|(address, device)| (address.to_string(), name(&device).to_owned())));
        }
        Ok(names)
    });
    tokio::time::timeout(patience(), read).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Every device with the text in which it is searched: its address and its name, in lower case on two lines.
pub(crate) async fn all(context: &Context, reading: &mut Reading<'_>) -> Vec<(IpAddr, String)> {
    let devices = context.journal.devices.clone();
    let searched =
        |(address, device): (IpAddr, Device)| (address, format!("{address}\n{}", name(&device).to_lowercase()));
    reading.read(move |store| Ok(devices.list(store, None, None)?.into_iter().map(searched).collect())).await
}

fn name(device: &Device) -> &str {
    let of_message = device.last_message.as_ref().map(|last| last.helo.as_str());
    of_message.or_else(|| Some(&device.last_refusal.as_ref()?.helo)).unwrap_or_default()
}
