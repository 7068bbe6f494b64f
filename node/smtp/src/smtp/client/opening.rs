//! The session up to the first message: greeting, `EHLO`, `STARTTLS` and login, as the route requires.

use super::auth::{AuthStep, ClientAuth, Login, Mechanism};
use super::bearer::{ClientToken, TokenLogin, TokenMechanism, TokenStep};
use super::{Action, Client, ClientLogin, Extensions, State, TlsUse, ours};
use crate::mail::{ConnectFault, Reply};

impl Client {
    pub(super) fn handle_greeting(&mut self, reply: Reply) {
        if reply.code.0 == 220 {
            self.greeting = Some(reply);
            self.say_ehlo();
        } else {
            self.refuse(&reply);
        }
    }

    fn say_ehlo(&mut self) {
        self.send(format!("EHLO {}\r\n", self.config.helo).into_bytes());
        self.state = State::Ehlo;
    }

    pub(super) fn handle_ehlo(&mut self, reply: &Reply) {
        if reply.code.is_positive() {
            self.extensions = Extensions::read(reply);
            self.go_on_after_ehlo();
        } else if reply.code.is_permanent() {
            // RFC 5321 §3.2: fall back to HELO if the server does not know EHLO.
            self.send(format!("HELO {}\r\n", self.config.helo).into_bytes());
            self.state = State::Helo;
        } else {
            self.refuse(reply);
        }
    }

    pub(super) fn go_on_after_ehlo(&mut self) {
        match self.config.tls {
            TlsUse::Opportunistic | TlsUse::Required if !self.secure && self.extensions.start_tls => {
                self.send(b"STARTTLS\r\n".to_vec());
                self.state = State::StartTls;
            }
            TlsUse::Required if !self.secure => {
                self.refuse(&no_tls("TLS is required for this route and the next hop does not offer it".to_owned()));
            }
            _ => self.log_in(),
        }
    }

    pub(super) fn handle_start_tls(&mut self, reply: &Reply) {
        if reply.code.0 == 220 {
            // RFC 3207 §4.2: plaintext after the 220 was injected by a man in the middle.
            if self.parser.is_empty() {
                self.state = State::Handshake;
                self.actions.push_back(Action::StartTls);
            } else {
                let text = "plaintext received after the next hop agreed to TLS: possible man in the middle".to_owned();
                self.actions.push_back(Action::Close(Some(ours(4, 7, 5, text))));
            }
        } else if self.config.tls == TlsUse::Required {
            let text = format!("TLS is required for this route and the next hop refused it: {reply}");
            self.refuse(&no_tls(text));
        } else {
            self.log_in();
        }
    }

    /// TLS is established. RFC 3207 §4.2: discards everything received before it.
    pub fn handle_tls_established(&mut self) {
        if matches!(self.state, State::Handshake) {
            self.secure = true;
            self.extensions = Extensions::default();
            if self.config.tls == TlsUse::OnConnect {
                self.state = State::Greeting;
            } else {
                self.say_ehlo();
            }
        }
    }

    fn log_in(&mut self) {
        match self.config.auth.clone() {
            None => self.be_ready(),
            Some(ClientLogin::Password(auth)) => match Mechanism::choose(&self.extensions.auth, self.secure) {
                Some(mechanism) => self.log_in_by(&auth, mechanism),
                None => self.refuse_mechanisms("password", "no supported login mechanism"),
            },
            Some(ClientLogin::Token(auth)) => match TokenMechanism::choose(&self.extensions.auth, self.secure) {
                Some(mechanism) => self.log_in_with_token(&auth, mechanism),
                None => self.refuse_mechanisms("token", "no OAuth2 login (XOAUTH2 or OAUTHBEARER)"),
            },
        }
    }

    /// Ends the session with a next hop that offers no usable login.
    fn refuse_mechanisms(&mut self, secret: &str, missing: &str) {
        let offered = self.extensions.auth.join(" ");
        let text = match (offered.is_empty(), self.secure) {
            (true, _) => "the route has a credential and the next hop offers no login".to_owned(),
            (false, true) => format!("the next hop offers {missing}, only {offered}"),
            (false, false) => format!("the next hop offers {offered} without TLS: no {secret} is sent in clear text"),
        };
        self.refuse(&ours(4, 7, 0, text));
    }

    pub(super) fn log_in_by(&mut self, auth: &ClientAuth, mechanism: Mechanism) {
        let (login, out) = Login::begin(auth, mechanism);
        self.send(out);
        self.state = State::Auth(Box::new(login));
    }

    fn log_in_with_token(&mut self, auth: &ClientToken, mechanism: TokenMechanism) {
        match TokenLogin::begin(auth, mechanism) {
            Ok((login, out)) => {
                self.send(out);
                self.state = State::TokenAuth(Box::new(login));
            }
            Err(why) => self.refuse(&ours(4, 7, 0, why)),
        }
    }

    /// Remembers the reply that made a login fail.
    pub(super) fn note_refusal(&mut self, has_failed: bool, reply: &Reply) {
        if has_failed {
            self.login_refusal = Some(reply.code);
        }
    }

    pub(super) fn take_token_step(&mut self, login: Box<TokenLogin>, step: TokenStep) {
        match step {
            TokenStep::Send(out) => {
                self.send(out);
                self.state = State::TokenAuth(login);
            }
            TokenStep::Done => self.be_ready(),
            // A missing permission at the provider is no problem of the message: it waits.
            TokenStep::Failed(why) => self.refuse(&login_failed(why)),
        }
    }

    pub(super) fn take_auth_step(&mut self, login: Box<Login>, step: AuthStep) {
        match step {
            AuthStep::Send(out) => {
                self.send(out);
                self.state = State::Auth(login);
            }
            AuthStep::Derive { salt, iterations } => {
                self.actions.push_back(Action::Derive { salt, iterations });
                self.state = State::Auth(login);
            }
            AuthStep::Done => self.be_ready(),
            // A wrong password is a configuration error, not a problem of the message: it waits.
            AuthStep::Failed(why) => self.refuse(&login_failed(why)),
        }
    }

    /// Continues with the result of [`Action::Derive`].
    pub fn handle_salted(&mut self, salted: &[u8]) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Auth(mut login) => {
                let step = login.handle_salted(salted);
                self.take_auth_step(login, step);
            }
            other => self.state = other,
        }
    }

    fn be_ready(&mut self) {
        self.state = State::Ready;
        self.actions.push_back(Action::Ready);
    }
}

fn no_tls(text: String) -> Reply {
    Reply { fault: Some(ConnectFault::NoTls), ..ours(4, 7, 4, text) }
}

/// The code is that of RFC 4954 §6, as a temporary error.
fn login_failed(text: String) -> Reply {
    Reply { fault: Some(ConnectFault::Login), ..ours(4, 7, 8, text) }
}
