//! `XCLIENT`: the session starts again as that of the client for which the proxy speaks.

use std::time::Instant;

use super::{Action, Awaiting, CloseReason, Hello, Session, SessionConfig};
use crate::mail::Reply;
use crate::smtp::Mechanism;
use crate::smtp::command::CommandError;
use crate::smtp::xclient::Xclient;

impl Session {
    pub(super) fn handle_xclient_command(&mut self, parsed: Result<Box<Xclient>, CommandError>) {
        match parsed {
            Ok(client) => {
                // As in Postfix, HELO and PROTO replace the client's `HELO` or `EHLO` command.
                let hello = client
                    .helo
                    .as_ref()
                    .map(|name| Hello { name: name.clone(), extended: client.extended.unwrap_or_default() });
                self.ask(Action::Xclient(client), Awaiting::Xclient { hello });
            }
            Err(error) => self.protocol_error(&error.reply()),
        }
    }

    /// The driver's answer to [`Action::Xclient`]: the settings for that client, or a refusal. The session forgets its
    /// transaction and login. It keeps the count of errors, the age of the connection and TLS.
    pub fn handle_xclient(&mut self, now: Instant, decided: Result<SessionConfig, Reply>) {
        self.now = now;
        let hello = match self.awaiting.take() {
            Some(Awaiting::Xclient { hello }) => hello,
            other => {
                self.awaiting = other;
                return;
            }
        };
        self.progress();
        match decided {
            Ok(config) => {
                // The new settings usually forbid another `XCLIENT`: from here on a proxy such as nginx forwards the
                // client's own commands, and a client must not choose its address.
                self.config = config;
                self.hello = hello;
                self.user = None;
                self.claimed_user = None;
                // The certificate belongs to the proxy, not to the client.
                self.certificate_user = None;
                self.tls_mechanisms.retain(|mechanism| *mechanism != Mechanism::External);
                self.abandon_transaction();
                self.greet();
            }
            Err(reply) => {
                self.send(&reply);
                self.close(CloseReason::Refused);
            }
        }
    }
}
