//! Join tokens in setup. A token stays out of the arguments, because sudo logs them and each user of the machine sees them.

use std::io::IsTerminal;

use posthouse_core::pki::JoinTokenText;
use posthouse_policy::advice::command;
use posthouse_policy::state::SETUP_REASON;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::MachineRole;

use super::cluster::NEW_LINE;
use super::error::{Obstacle, Result};
use super::local::{Process, options};
use super::machine::node_config;
use super::terminal::{self, Report, print};

/// With the first machine they are three, of which one may fail.
const FURTHER_MACHINES: u32 = 2;
/// The front of this machine uses its token at once.
const FRONT_TOKEN_SECS: u64 = 120;

/// Asks for the token, or reads it from standard input.
pub(super) fn read() -> Result<String> {
    let answer = if std::io::stdin().is_terminal() {
        terminal::ask("Join token:", |text| JoinTokenText::decode(text).map(|_| text.to_owned()))?
    } else {
        terminal::read_line().filter(|line| !line.is_empty())
    };
    let fix = format!("paste the token, or send it as standard input. For a new token, {NEW_LINE}");
    Ok(answer.ok_or_else(|| Obstacle::new("the join token is missing", "--join asks for it", fix))?)
}

/// Prints the command and the token for the further machines, and revokes the tokens of earlier runs.
pub(super) async fn print_new(node: &mut Process, report: &Report) -> Result<()> {
    for token in valid_tokens(node).await? {
        if is_of_setup(&token, node).await? {
            revoke(node, &token.id).await?;
            report.verified(format!("join token {} of an earlier run is revoked", token.id));
        }
    }
    let request = v1::CreateJoinTokenRequest { uses: FURTHER_MACHINES, options: options(), ..Default::default() };
    let token = node.admin.send(rpc::CreateJoinToken, &request).await?.token;

    let join = command!("sudo posthouse setup --join");
    print(format!("\nFor failover, run this on two more machines within an hour:\n\n  {join}"));
    print(format!("\nIt asks for this token. Keep the token secret:\n\n  {token}"));
    Ok(())
}

/// Ends the uses that are left of a token that was an argument of the command.
pub(super) async fn revoke_logged(id: &str, node: &mut Process, report: &Report) -> Result<()> {
    if valid_tokens(node).await?.iter().any(|token| token.id == id) {
        revoke(node, id).await?;
        report.warn(format!(
            "the join token is revoked, because sudo logs arguments. For the next machine, {NEW_LINE}\n\
             Give a token when {} asks for it",
            command!("sudo posthouse setup --join")
        ));
    }
    Ok(())
}

/// A token for the front of this machine. It names only the own node, because another node may not have the token yet.
pub(super) async fn for_front(node: &mut Process) -> Result<String> {
    let role = MachineRole::Front.into();
    let request = v1::CreateJoinTokenRequest { role, ttl_secs: FRONT_TOKEN_SECS, uses: 1, options: options() };
    let token = JoinTokenText::decode(&node.admin.send(rpc::CreateJoinToken, &request).await?.token);
    let token = token.map_err(|error| Obstacle::new("the front's join token is damaged", error, "repeat the setup"))?;
    Ok(JoinTokenText { endpoints: vec![node_config()?.advertise()], ..token }.encode())
}

async fn valid_tokens(node: &mut Process) -> Result<Vec<v1::JoinToken>> {
    Ok(node.admin.send(rpc::ListJoinTokens, &v1::ListRequest::default()).await?.tokens)
}

/// The history has the reason of the change that made the token.
async fn is_of_setup(token: &v1::JoinToken, node: &mut Process) -> Result<bool> {
    let request = v1::ListAuditRequest { limit: 1, before: token.revision.saturating_add(1), ..Default::default() };
    let records = node.admin.send(rpc::ListAudit, &request).await?.records;
    Ok(records.iter().any(|record| record.revision == token.revision && record.reason == SETUP_REASON))
}

async fn revoke(node: &mut Process, id: &str) -> Result<()> {
    node.admin.send(rpc::RevokeJoinToken, &v1::NameRequest { name: id.to_owned(), options: options() }).await?;
    Ok(())
}
