//! The names that devices gave last (EHLO). Reports store only their addresses, and so does the tracking of nodes
//! before 0.5.0.

use std::collections::{BTreeSet, HashMap, HashSet};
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

/// The devices that have `part`, which is in lower case, in their name or address.
pub(crate) async fn having(context: &Context, reading: &mut Reading<'_>, part: String) -> HashSet<IpAddr> {
    let devices = context.journal.devices.clone();
    reading
        .read(move |store| {
            let mut found = devices.list(store, None, None)?;
            found.retain(|address, device| {
                name(device).to_lowercase().contains(&part) || address.to_string().contains(&part)
            });
            Ok(found.into_keys().collect())
        })
        .await
}

fn name(device: &Device) -> &str {
    let of_message = device.last_message.as_ref().map(|last| last.helo.as_str());
    of_message.or_else(|| Some(&device.last_refusal.as_ref()?.helo)).unwrap_or_default()
}
