//! A stored secret goes to a new server only if the request gives it again. The handlers of routes, directories and
//! receivers of alerts ask here before they connect or propose, whoever calls.
//!
//! The other secrets need no question. `apply` drops the proxy's password and the OpenID client secret with their
//! server, a redirected message has no login, and a rollback or restore brings back a secret together with its servers.

use posthouse_policy::credential::Directory;
use posthouse_policy::route::{Alert, SendConnector};
use posthouse_proto::problem::code;
use tonic::Status;

use crate::problem::invalid;

/// An object that sends a stored secret to servers.
pub(crate) trait SendsSecret {
    /// The servers that the secret, or a token for it, goes to or through, each with its role: a smart host that gets
    /// tokens has not seen the secret.
    fn servers(&self) -> Vec<String>;

    /// How an administrator gives the secret again.
    fn fix(&self) -> &'static str;
}

/// Refuses a change without a secret, if it would send the secret of `stored` to another server.
pub(crate) fn check<T: SendsSecret>(stored: &T, changed: &T) -> Result<(), Status> {
    let known = stored.servers();
    let Some(new) = changed.servers().into_iter().find(|server| !known.contains(server)) else { return Ok(()) };
    let message = "the stored secret is not sent to another server";
    let cause = format!("the {new} is new, so the change must give the secret again");
    Err(invalid(code::SECRET_STAYS, message, cause, changed.fix()))
}

impl SendsSecret for SendConnector {
    fn servers(&self) -> Vec<String> {
        if self.auth.is_none() {
            return Vec::new();
        }
        let mut servers: Vec<_> =
            self.smart_hosts.iter().map(|host| format!("smart host {}", host.address())).collect();
        if let Some(client) = self.oauth() {
            servers.push(format!("token endpoint {}", client.token_url.authority()));
            servers.extend(client.proxy.iter().map(|proxy| format!("proxy {proxy}")));
        }
        servers
    }

    fn fix(&self) -> &'static str {
        match self.oauth() {
            Some(_) => "add --oauth-secret-file FILE, or oauth_secret_file in a file",
            None => {
                "add --auth-password-file FILE, or auth_password_file in a file; if that server needs no login: --auth-user '', and --tls opportunistic if it has no valid certificate"
            }
        }
    }
}

impl SendsSecret for Directory {
    fn servers(&self) -> Vec<String> {
        self.servers.iter().map(|server| format!("server {server}")).collect()
    }

    fn fix(&self) -> &'static str {
        "add --password-file FILE, or password_file in a file"
    }
}

/// The receiver itself is a part of the secret URL, as its key or header is.
impl SendsSecret for Alert {
    fn servers(&self) -> Vec<String> {
        self.proxy.iter().map(|proxy| format!("proxy {proxy}")).collect()
    }

    fn fix(&self) -> &'static str {
        "add --url-file FILE, or url_file in a file"
    }
}
