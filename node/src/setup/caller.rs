//! The end of the setup: a context for the person who called it, and what to do next.

use posthouse_policy::advice::{CommandLine, command};
use posthouse_policy::state::FIRST_ADMINISTRATOR;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::error::{Obstacle, Result};
use super::join_token;
use super::local::{Process, options};
use super::machine::Machine;
use super::system;
use super::terminal::{Report, print};

pub(super) async fn finish(machine: &mut Machine, node: &mut Process, report: &Report) -> Result<()> {
    // Root has the local socket.
    let login = std::env::var("SUDO_USER").ok().filter(|login| !login.is_empty() && login != "root");
    if let Some(login) = &login {
        give_context(login, machine, node, report).await?;
    }
    machine.is_founding = false;
    machine.save()?;

    let status = node.status().await?;
    if status.members.len() > 1 {
        let answering = status.members.iter().filter(|member| member.reachable).count();
        report.verified(format!("{answering} of {} nodes answer; {} may fail", status.members.len(), status.may_lose));
        if status.voters == 2 {
            print("\nAdd the third machine: with two, the cluster needs both for any change.");
        }
        return Ok(());
    }

    join_token::print_new(node, report).await?;

    let request =
        v1::CreateConsoleLinkRequest { user: FIRST_ADMINISTRATOR.to_owned(), options: options(), ..Default::default() };
    match node.admin.send(rpc::CreateConsoleLink, &request).await {
        Ok(link) => print(format!(
            "\nFinish in the browser. The link works once, within 5 minutes:\n\n  {}\n\nFor a new link: {}",
            link.url,
            command!("sudo posthousectl console --user", FIRST_ADMINISTRATOR)
        )),
        // That administrator may have been removed since.
        Err(_) => print("\nFor a link to the console: sudo posthousectl console --user NAME"),
    }
    Ok(())
}

/// `posthousectl` writes the context as that user, so root writes nothing into a home directory.
async fn give_context(login: &str, machine: &Machine, node: &mut Process, report: &Report) -> Result<()> {
    let ctl = |words: CommandLine| command!("runuser --user", login, "-- posthousectl").typed(words.arguments());
    let context = &machine.cluster;
    let mut problem = None;
    if system::output(&ctl(command!("context show", context))).await.is_err() {
        let text = new_context(login, machine, node).await?;
        match system::output_for(&ctl(command!("context add", context, "--from-file -")), &text).await {
            Ok(_) => report.changed(format!("gave {login} the context {context}: posthousectl needs no sudo")),
            Err(cause) => problem = Some(format!("{login} has no context, and needs sudo for posthousectl\n{cause}")),
        }
    } else if let Err(cause) = try_context(&ctl, machine).await {
        let remove = command!("posthousectl context remove", context);
        problem = Some(format!(
            "the context {context} of {login} does not work. For a new context: {remove}, and repeat the setup\n{cause}"
        ));
    }
    problem.iter().for_each(|problem| report.warn(problem));
    Ok(())
}

/// A context learns the nodes' addresses from a status. If all machines have moved, it must be told the first address.
async fn try_context(
    ctl: &impl Fn(CommandLine) -> CommandLine,
    machine: &Machine,
) -> std::result::Result<String, String> {
    let with_context = || command!("--context", machine.cluster);
    let taught = with_context().words("--endpoint").value(&machine.cluster_socket()).words("cluster status");
    // It also fails while the cluster is not healthy.
    let _ = system::output(&ctl(taught)).await;
    system::output(&ctl(with_context().words("front list"))).await
}

/// Issues a certificate, and returns a file as `user add` writes it.
async fn new_context(login: &str, machine: &Machine, node: &mut Process) -> Result<String> {
    // A person has one certificate, so each machine's account is a person of its own, which ends with the machine.
    let plain: String =
        login.chars().map(|c| if c.is_ascii_alphanumeric() || "._".contains(c) { c } else { '-' }).collect();
    let name = format!("{plain}@{}", machine.name);
    let people = node.admin.send(rpc::ListAdministrators, &v1::ListRequest::default()).await?.administrators;
    let create = people.iter().all(|person| person.name != name);
    let role = if create { "admin".to_owned() } else { String::new() };
    let request = v1::PutAdministratorRequest {
        name,
        create,
        role,
        new_certificate: true,
        options: options(),
        ..Default::default()
    };
    let issued = node.admin.send(rpc::PutAdministrator, &request).await?;

    let context = serde_json::json!({
        "cluster": issued.cluster,
        "endpoints": [machine.cluster_socket()],
        "members": issued.endpoints,
        "ca": issued.ca_pem,
        "cert": issued.cert_pem,
        "key": issued.key_pem,
    });
    let file = toml::to_string(&serde_json::json!({ "contexts": { "new": context } }));
    Ok(file.map_err(|error| Obstacle::new("no context can be made", error, "use sudo posthousectl"))?)
}
