//! Which nodes devices reach through a front. The front chooses the node with the fewest sessions, so a node on which a
//! test holds a session gets no other device unless the other nodes have as many sessions.

use std::net::IpAddr;
use std::time::Duration;

use crate::clients::dialog::Dialog;
use crate::cluster::TestCluster;
use crate::wait::until;

/// Opens one session with each of `nodes`, for the caller to hold.
pub fn one_on_each(cluster: &TestCluster, source: IpAddr, nodes: &[usize]) -> Vec<Dialog> {
    nodes.iter().map(|node| session_with(cluster, source, *node)).collect()
}

/// Opens sessions until this node answers.
pub fn session_with(cluster: &TestCluster, source: IpAddr, node: usize) -> Dialog {
    let name = banner_of(cluster, node);
    until(Duration::from_secs(30), &format!("a session with {name}"), || {
        let mut dialog = cluster.at_devices(|| Dialog::connect(source, cluster.smtp).ok())?;
        dialog.reply().ok()?.contains(&name).then_some(dialog)
    })
}

/// Whether this node greets one of `visitors` consecutive connections.
pub fn is_met(cluster: &TestCluster, source: IpAddr, node: usize, visitors: usize) -> bool {
    let name = banner_of(cluster, node);
    cluster.at_devices(|| {
        (0..visitors).any(|_| {
            let mut dialog = Dialog::connect(source, cluster.smtp).unwrap();
            let banner = dialog.reply().unwrap();
            let _ = dialog.command("QUIT");
            banner.contains(&name)
        })
    })
}

/// Checks that the front gives none of `visitors` connections to this node, not even as a failed attempt.
///
/// # Errors
/// When the front tries the node.
pub fn is_avoided(cluster: &TestCluster, source: IpAddr, node: usize, visitors: usize) -> Result<(), String> {
    let before = given_on(cluster);
    if is_met(cluster, source, node, visitors) {
        return Err("a new session met it".to_owned());
    }
    if given_on(cluster) != before {
        return Err("new sessions were offered to it first".to_owned());
    }
    Ok(())
}

/// How often the front gave a device to another node because the first one refused, hung or closed. This detects
/// attempts on a failed node that sends no greeting.
pub fn given_on(cluster: &TestCluster) -> u64 {
    let (_, metrics) = cluster.front_page("/metrics");
    let lines = metrics.lines().filter(|line| line.starts_with("posthouse_front_retries_total"));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

fn banner_of(cluster: &TestCluster, node: usize) -> String {
    format!("{}.posthouse", cluster.nodes[node].name)
}
