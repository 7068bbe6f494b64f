//! Questions of a new machine to the members: what the cluster is like, whether ports and clocks fit, and the secret.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use posthouse_admin::carried;
use posthouse_core::pki::{Identity, JoinTokenText};
use posthouse_core::tls::{Dialer, join_channel};
use posthouse_policy::release;
use posthouse_proto::v1::{self, new_machine_client::NewMachineClient};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::hosts;
use rustls::CertificateError;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::checks::listed;
use super::error::{Obstacle, Result, SetupError};
use super::firewall;
use super::machine::{Machine, SMTP_PORTS};
use super::terminal::print;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Above this, `status` warns. Nodes refuse fronts whose clocks differ by a minute.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);
const SET_CLOCK: &str = "on the machine whose clock is wrong: sudo timedatectl set-ntp true";
pub(super) const NEW_LINE: &str = "on a machine of the cluster: posthousectl cluster join-token create";

/// Asks all members in the token, and takes the first answer.
pub(super) async fn survey(token: &JoinTokenText) -> Result<v1::SurveyReply> {
    if token.endpoints.is_empty() {
        return Err(Obstacle::new("the join token is damaged", "it names no member", NEW_LINE).into());
    }
    let failures = std::cell::RefCell::new(Vec::new());
    let ask_one = async |endpoint: &String| {
        let answer = ask(token, endpoint, v1::SurveyRequest::default()).await;
        answer.map_err(|status| failures.borrow_mut().push((endpoint.clone(), status)))
    };
    if let Ok((reply, _)) = select_ok(token.endpoints.iter().map(|endpoint| Box::pin(ask_one(endpoint)))).await {
        return Ok(reply);
    }

    // A refusal says more than the silence of a lost machine.
    let mut failures = failures.take();
    if let Some(index) =
        failures.iter().position(|(_, status)| carried(status).is_some() || tls_error(status).is_some())
    {
        failures = vec![failures.swap_remove(index)];
    }
    Err(SetupError(failures.into_iter().flat_map(|(endpoint, status)| explain(&endpoint, status).0).collect()))
}

/// Tries the ports between this machine and each running member, both ways, and compares their clocks.
pub(super) async fn check_links(token: &JoinTokenText, survey: &v1::SurveyReply, machine: &Machine) -> Result<()> {
    // A port that is taken has a listener already. The kernel completes connections that are never accepted.
    let _listeners: Vec<_> = tried_sockets(machine).iter().map(TcpListener::bind).collect();
    let running = survey.nodes.iter().filter(|node| node.answers);
    let mut found = SetupError::default();
    for result in join_all(running.map(|node| check_link(token, node, machine))).await {
        found.note(result);
    }
    found.into_result()
}

/// The sockets of the node, and the first socket of the front.
fn tried_sockets(machine: &Machine) -> Vec<SocketAddr> {
    [machine.node_sockets(), vec![SocketAddr::new(machine.address, SMTP_PORTS[0].0)]].concat()
}

async fn check_link(token: &JoinTokenText, node: &v1::SurveyedNode, machine: &Machine) -> Result<()> {
    let name = &node.name;
    let rules = firewall::rules(machine.address).await;
    let mut found = SetupError::default();

    let tries =
        node.smtp_addresses.iter().map(async |address| match timeout(CONNECT_TIMEOUT, hosts::connect(address)).await {
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => Some(address),
        });
    let closed: Vec<_> = join_all(tries).await.into_iter().flatten().collect();
    if !closed.is_empty() {
        let what = format!("this machine cannot connect to {}", listed(&closed));
        let cause = format!("{name} runs, so a firewall on {name} or on the way closes these ports");
        found.0.push(Obstacle::new(what, cause, format!("allow on {name}:\n{rules}")));
    }

    let ports = tried_sockets(machine).iter().map(SocketAddr::port).map(u32::from).collect();
    let request = v1::SurveyRequest { address: machine.address.to_string(), ports, ..Default::default() };
    let asked_ms = now_ms();
    let reply = found.note(ask(token, &node.address, request).await.map_err(|status| explain(&node.address, status)));
    let Some(reply) = reply else { return found.into_result() };
    let (of_devices, of_nodes): (Vec<u32>, Vec<u32>) =
        reply.closed_ports.iter().partition(|port| **port == u32::from(SMTP_PORTS[0].0));
    // No obstacle: a firewall may open that port to devices alone.
    if of_nodes.is_empty() && !of_devices.is_empty() {
        print(format!(
            "warning  {name} cannot connect to port {} of this machine, so devices may not either",
            listed(&of_devices)
        ));
    }
    if !of_nodes.is_empty() {
        let what = format!("{name} cannot connect to port {} of this machine", listed(&of_nodes));
        let cause = "a firewall on this machine or on the way closes these ports";
        found.0.push(Obstacle::new(what, cause, format!("allow on this machine:\n{rules}")));
    }

    let nearest_ms = reply.now_ms.max(asked_ms).min(now_ms());
    let difference = Duration::from_millis(nearest_ms.abs_diff(reply.now_ms));
    if difference > CLOCK_TOLERANCE {
        let what = format!("the clocks of this machine and {name} differ by {} s", difference.as_secs());
        let cause = format!(
            "it is {} here and {} there; nodes refuse a front with a wrong clock",
            rfc3339(nearest_ms),
            rfc3339(reply.now_ms)
        );
        found.0.push(Obstacle::new(what, cause, SET_CLOCK));
    }
    found.into_result()
}

/// The secret of setup, from the first of these members that has it. `None` if the members were installed by hand.
pub(super) async fn secrets(identity: &Identity, members: &[&v1::Member]) -> Result<Option<v1::JoinSecretsReply>> {
    let failed =
        |cause: String| Obstacle::new("no member sends the secret of [join]", cause, "sudo posthousectl status");
    let dialer = Dialer::new(identity).map_err(|error| failed(error.to_string()))?;
    let mut causes = Vec::new();
    for member in members {
        let mut client = NewMachineClient::new(dialer.channel(&member.address, &member.name));
        match timeout(CALL_TIMEOUT, client.join_secrets(v1::JoinSecretsRequest {})).await {
            Ok(Ok(reply)) if reply.get_ref().node_secrets.is_empty() => {}
            Ok(Ok(reply)) => return Ok(Some(reply.into_inner())),
            Ok(Err(status)) => causes.push(format!("{}: {}", member.name, status.message())),
            Err(_) => causes.push(format!("{}: no answer", member.name)),
        }
    }
    if causes.is_empty() { Ok(None) } else { Err(failed(causes.join("\n")).into()) }
}

async fn ask(
    token: &JoinTokenText,
    endpoint: &str,
    request: v1::SurveyRequest,
) -> std::result::Result<v1::SurveyReply, Status> {
    let channel = join_channel(endpoint, &token.ca_sha256).map_err(|error| Status::internal(error.to_string()))?;
    let request = v1::SurveyRequest { token_id: token.id.clone(), token_secret: token.secret.clone(), ..request };
    let answer = timeout(CALL_TIMEOUT, NewMachineClient::new(channel).survey(request)).await;
    Ok(answer.map_err(|_| Status::unavailable("no answer"))??.into_inner())
}

fn explain(endpoint: &str, status: Status) -> SetupError {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    let obstacle = match tls_error(&status) {
        _ if carried(&status).is_some() => return status.into(),
        Some(rustls::Error::InvalidCertificate(NotValidYetContext { .. } | ExpiredContext { .. })) => Obstacle::new(
            format!("the clocks of this machine and {endpoint} differ by over an hour"),
            format!("it is {} here, and the cluster's certificate is not valid at that time", rfc3339(now_ms())),
            SET_CLOCK,
        ),
        Some(error) => Obstacle::new(format!("{endpoint} is no member of the token's cluster"), error, NEW_LINE),
        None if status.code() == Code::Unimplemented => Obstacle::new(
            format!("{endpoint} cannot admit this machine"),
            format!("its version is too old: {}", release::rule()),
            "upgrade the cluster first: see \"From an older version\" in docs/upgrading.md",
        ),
        None => Obstacle::new(
            format!("this machine cannot connect to {endpoint}"),
            causes(&status)
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .last()
                .map_or_else(|| status.message().to_owned(), |error| error.kind().to_string()),
            "check that the node runs, and allow this port in its firewall. There, sudo posthouse setup --dry-run prints the rules",
        ),
    };
    obstacle.into()
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}

fn tls_error(status: &Status) -> Option<&rustls::Error> {
    causes(status).find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}
