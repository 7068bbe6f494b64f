//! The last check of setup: does a device get through? Only a connection from another machine shows that.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::checks::{self, listed};
use super::error::{Obstacle, Result};
use super::firewall;
use super::local::Process;
use super::machine::{Machine, front_config};
use super::system::wait_for;
use super::terminal::Report;

const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const CLOUD: &str = "In a cloud an address cannot move: add --no-vip, and see docs/cloud.md";

pub(super) async fn devices_get_through(machine: &Machine, node: &mut Process, report: &Report) -> Result<()> {
    let Some(listen) = front_config()?.listen.into_iter().find(|listen| !listen.is_implicit_tls()) else {
        return Ok(());
    };
    let mut socket = listen.address;
    if socket.ip().is_unspecified() {
        socket.set_ip(machine.public_address());
    }
    let rules = firewall::rules(machine.address).await;
    let fix = format!("see sudo posthousectl status, and allow on each machine:\n{rules}\n{CLOUD}");
    must_greet(socket, &fix).await?;

    let is_here = checks::addresses()?.iter().any(|local| local.network.addr() == socket.ip());
    if !is_here {
        report.verified(format!("a node answers at {socket}"));
    } else if let Some(testers) = reached_from(socket, node, &fix).await? {
        report.verified(format!("a node answers at {socket}, also for {testers}"));
    } else {
        report.untested(format!("a node answers at {socket} on this machine; no other machine has tried it"));
    }
    Ok(())
}

/// Connects as a device does.
async fn must_greet(socket: SocketAddr, fix: &str) -> Result<()> {
    wait_for(GREETING_TIMEOUT, async || {
        let cause = match tokio::time::timeout(GREETING_TIMEOUT, greeting(socket)).await {
            // A connector may refuse this machine as a client, and that is an answer too.
            Ok(Ok([b'2' | b'5', ..])) => return Ok(()),
            Ok(Ok(code)) => format!("it answers {}", code.escape_ascii()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        Err(Obstacle::new(format!("{socket} does not greet"), cause, fix).into())
    })
    .await
}

/// The other fronts that can connect to a virtual IP that this machine holds. `None` if no other front tests it.
async fn reached_from(socket: SocketAddr, node: &mut Process, fix: &str) -> Result<Option<String>> {
    wait_for(GREETING_TIMEOUT, async || {
        let addresses = node.status().await?.virtual_addresses;
        let Some(found) = addresses.into_iter().find(|found| found.address == socket.ip().to_string()) else {
            return Ok(None);
        };
        if found.closed_ports.contains(&socket.port().into()) {
            let cause = "the other machines cannot connect to it, so devices may not either";
            return Err(Obstacle::new(format!("{socket} answers only on this machine"), cause, fix).into());
        }
        Ok((!found.reached_from.is_empty()).then(|| listed(&found.reached_from)))
    })
    .await
}

async fn greeting(socket: SocketAddr) -> std::io::Result<[u8; 3]> {
    let mut stream = TcpStream::connect(socket).await?;
    let mut code = [0; 3];
    stream.read_exact(&mut code).await?;
    // Ends the session in order, so that no log shows a broken connection.
    let _ = stream.write_all(b"QUIT\r\n").await;
    let _ = stream.take(4096).read_to_end(&mut Vec::new()).await;
    Ok(code)
}
