//! Shared by all commands: the global options, the output, and a connection to the cluster, made when needed.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::FalseyValueParser;
use jiff::tz::TimeZone;
use posthouse_client::{parse, time_zone};
use posthouse_proto::rpc;
use posthouse_proto::v1::ListRequest;

use crate::client::{Client, Target, nowhere_to_go};
use crate::context::ContextStore;
use crate::error::{Exit, Failure, code};
use crate::output::{Format, Out};

/// Default socket of a node for local calls.
pub(crate) const NODE_SOCKET: &str = "/run/posthouse/node.sock";
/// Default socket of a front.
pub(crate) const FRONT_SOCKET: &str = "/run/posthouse/front.sock";

/// The global options and the output.
pub(crate) struct Console {
    pub(crate) global: Global,
    pub(crate) out: Out,
}

impl Console {
    pub(crate) fn new(global: Global) -> Self {
        let out = Out { format: global.output, headers: !global.no_headers };
        Self { global, out }
    }

    /// The context file.
    ///
    /// # Errors
    /// When its directory is unknown.
    pub(crate) fn contexts(&self) -> Result<ContextStore, Failure> {
        ContextStore::locate(self.global.config_dir.as_deref())
    }

    /// Connects to the socket or endpoints of the command line, else to the context, else to the node on this machine.
    ///
    /// # Errors
    /// When there is none of these, or `--node` is no member.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        let client = self.any_member()?;
        match &self.global.node {
            Some(node) => client.narrow_to(node).await,
            None => Ok(client),
        }
    }

    /// As [`Self::client`], for a command that shows times of day.
    ///
    /// # Errors
    /// Also when the cluster does not answer, or this machine does not know its zone.
    pub(crate) async fn client_in_zone(&self) -> Result<Client, Failure> {
        let mut client = self.client().await?;
        if time_zone::is_known() {
            return Ok(client);
        }
        let settings = client.read(rpc::ListSettings, &ListRequest::default()).await?.settings;
        let name = settings.iter().find(|setting| setting.key == "time_zone").map_or("UTC", |setting| &setting.value);
        time_zone::set(TimeZone::get(name.trim()).map_err(|error| {
            Failure::usage("the cluster's time zone is unknown here", error.to_string(), "update the package tzdata")
        })?);
        Ok(client)
    }

    fn any_member(&self) -> Result<Client, Failure> {
        let timeout = self.global.timeout;
        if let Some(socket) = &self.global.socket {
            return Client::new(vec![Target::Unix(socket.clone())], None, timeout);
        }
        let named: Vec<Target> =
            self.global.endpoint.iter().map(|text| Target::parse(text)).collect::<Result<_, _>>()?;
        if !named.is_empty() && named.iter().all(|target| matches!(target, Target::Unix(_))) {
            return Client::new(named, None, timeout);
        }
        let store = self.contexts()?;
        let contexts = store.load()?;
        let chosen = contexts.choose(self.global.context.as_deref())?;
        match chosen {
            // A member that answers proves itself by the cluster's CA, wherever it is.
            Some((name, context)) if !named.is_empty() => {
                let mut client = Client::new(named, Some(context), timeout)?;
                client.learn_into(store.clone(), name);
                Ok(client)
            }
            Some((name, context)) => {
                let mut targets: Vec<Target> = Vec::new();
                for text in context.endpoints.iter().chain(&context.members) {
                    let target = Target::parse(text)?;
                    if !targets.contains(&target) {
                        targets.push(target);
                    }
                }
                let mut client = Client::new(targets, Some(context), timeout)?;
                client.learn_into(store.clone(), name);
                Ok(client)
            }
            None if !named.is_empty() => Err(Failure::new(
                Exit::NotPermitted,
                code::NO_IDENTITY,
                "--endpoint needs a context",
                "the context has the cluster's CA and your certificate",
                "--context NAME; to see the contexts: posthousectl context list",
            )),
            None => {
                let socket = Path::new(NODE_SOCKET);
                // An error means that this user may not read the directory. The connection reports it.
                if matches!(socket.try_exists(), Ok(false)) {
                    return Err(nowhere_to_go(socket));
                }
                Client::new(vec![Target::Unix(socket.to_owned())], None, timeout)
            }
        }
    }

    /// The process on this machine, whether or not it belongs to a cluster.
    ///
    /// # Errors
    /// When an endpoint was named that is not a socket.
    pub(crate) fn local_client(&self, default_socket: &str) -> Result<Client, Failure> {
        let socket = match (&self.global.socket, self.global.endpoint.as_slice()) {
            (Some(socket), _) => socket.clone(),
            (None, []) => PathBuf::from(default_socket),
            (None, [first, ..]) => match Target::parse(first)? {
                Target::Unix(socket) => socket,
                Target::Tcp(_) => {
                    return Err(Failure::usage(
                        "this command needs the local socket",
                        "the process has no certificate for the network yet",
                        "run the command on its machine, with --socket PATH",
                    ));
                }
            },
        };
        Client::new(vec![Target::Unix(socket)], None, self.global.timeout)
    }

    /// Whether a question can and must be asked.
    pub(crate) fn asks(&self) -> bool {
        !self.global.yes && io::stdin().is_terminal()
    }

    /// Asks before a dangerous change, unless `--yes` is given.
    ///
    /// # Errors
    /// When the answer is no, or there is no terminal to ask at.
    pub(crate) fn confirm(&self, what: &str, consequence: &str) -> Result<(), Failure> {
        if self.global.yes {
            return Ok(());
        }
        let refuse = |message: String, fix: &str| Failure::new(Exit::Usage, code::CONFIRM, message, consequence, fix);
        if !io::stdin().is_terminal() {
            return Err(refuse(format!("{what} needs a confirmation"), "repeat the command with --yes"));
        }
        let unasked = |error: io::Error| {
            refuse(format!("{what} needs a confirmation, and the question failed: {error}"), "--yes")
        };
        let mut err = io::stderr().lock();
        write!(err, "{what}: {consequence}\nType yes to continue: ").and_then(|()| err.flush()).map_err(unasked)?;
        let mut answer = String::new();
        io::Read::take(io::stdin().lock(), 64).read_line(&mut answer).map_err(unasked)?;
        if answer.trim().eq_ignore_ascii_case("yes") {
            return Ok(());
        }
        Err(refuse(format!("{what} was not confirmed"), "nothing was changed"))
    }
}

/// The error when standard output cannot be written.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(Exit::Other, code::FILE, "the output cannot be written", error.to_string(), "")
    }
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Use this context instead of the current one; for `cluster init`, the context to create
    #[arg(long, global = true, value_name = "NAME", env = "POSTHOUSECTL_CONTEXT", hide_env = true)]
    pub(crate) context: Option<String>,
    /// Connect to this member: HOST:PORT or unix:/path; repeat it, and they are tried in order
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        env = "POSTHOUSECTL_ENDPOINT",
        hide_env = true,
        value_delimiter = ','
    )]
    pub(crate) endpoint: Vec<String>,
    /// Connect to the node or front with this local socket
    #[arg(long, global = true, value_name = "PATH", env = "POSTHOUSECTL_SOCKET", hide_env = true)]
    pub(crate) socket: Option<PathBuf>,
    /// This node must answer, for the whole cluster; for the messages or sessions of one node: --on-node
    #[arg(long, global = true, value_name = "NAME", env = "POSTHOUSECTL_NODE", hide_env = true)]
    pub(crate) node: Option<String>,
    /// Time limit of each call
    #[arg(long, global = true, value_name = "TIME", env = "POSTHOUSECTL_TIMEOUT", hide_env = true, default_value = "10s", value_parser = parse::patience)]
    pub(crate) timeout: Duration,
    /// Directory of contexts.toml [default: $XDG_CONFIG_HOME/posthouse]
    #[arg(long, global = true, value_name = "DIR", env = "POSTHOUSECTL_CONFIG_DIR", hide_env = true)]
    pub(crate) config_dir: Option<PathBuf>,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        value_name = "FORMAT",
        env = "POSTHOUSECTL_OUTPUT",
        hide_env = true,
        default_value_t
    )]
    pub(crate) output: Format,
    /// Tables without headings
    #[arg(long, global = true, env = "POSTHOUSECTL_NO_HEADERS", hide_env = true, value_parser = FalseyValueParser::new())]
    pub(crate) no_headers: bool,
    /// Answer yes to the question before a dangerous change
    #[arg(short, long, global = true, env = "POSTHOUSECTL_YES", hide_env = true, value_parser = FalseyValueParser::new())]
    pub(crate) yes: bool,
}
