//! Login to a smart host with an OAuth 2.0 access token: OAUTHBEARER (RFC 7628), or XOAUTH2 as Microsoft and Google
//! define it. Only inside TLS, and never by another mechanism: a token or a secret is no password. Nothing here is
//! logged.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::failed_attempt::TOKEN_REFUSED;
use crate::mail::Reply;

/// RFC 4954 §4: the longest line that a server must accept during a login, without CRLF.
const RESPONSE_BYTES_MAX: usize = 12_288 - 2;
/// Characters of a server's explanation that an error text has.
const DETAIL_CHARS_MAX: usize = 300;

/// The access token for a mailbox at a smart host.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientToken {
    /// The mailbox.
    pub user: String,
    pub token: String,
    /// The smart host's name and port, which OAUTHBEARER sends.
    pub host: String,
    pub port: u16,
}

impl std::fmt::Debug for ClientToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientToken").field("user", &self.user).field("token", &"<redacted>").finish_non_exhaustive()
    }
}

/// A mechanism for tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenMechanism {
    OauthBearer,
    Xoauth2,
}

impl TokenMechanism {
    /// The best mechanism offered; none outside TLS.
    pub(super) fn choose(offered: &[String], secure: bool) -> Option<Self> {
        let by_preference = [Self::OauthBearer, Self::Xoauth2].into_iter();
        by_preference.filter(|_| secure).find(|wanted| offered.iter().any(|name| name == wanted.name()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::OauthBearer => "OAUTHBEARER",
            Self::Xoauth2 => "XOAUTH2",
        }
    }

    /// The client's response, which has the token.
    fn response(self, auth: &ClientToken) -> String {
        let ClientToken { user, token, host, port } = auth;
        match self {
            // RFC 7628 §3.1. RFC 5801 §4: `=` and `,` in the name are escaped.
            Self::OauthBearer => {
                let user = user.replace('=', "=3D").replace(',', "=2C");
                format!("n,a={user},\x01host={host}\x01port={port}\x01auth=Bearer {token}\x01\x01")
            }
            Self::Xoauth2 => format!("user={user}\x01auth=Bearer {token}\x01\x01"),
        }
    }
}

/// The next step of a login.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenStep {
    /// Send this line.
    Send(Vec<u8>),
    Done,
    /// The login failed, for this reason.
    Failed(String),
}

/// A login in progress.
pub(super) struct TokenLogin {
    mechanism: TokenMechanism,
    stage: Stage,
}

enum Stage {
    /// `AUTH` was sent. The response is a step of its own, because most tokens do not fit into a command line (RFC 4954
    /// §4).
    Asked {
        response: String,
    },
    Answered,
    /// The server refused the token with this explanation, and owes its final reply.
    Explained {
        detail: String,
    },
}

impl std::fmt::Debug for TokenLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenLogin").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

impl TokenLogin {
    /// Starts a login. Returns the command to send.
    ///
    /// # Errors
    /// When the token is longer than servers accept.
    pub(super) fn begin(auth: &ClientToken, mechanism: TokenMechanism) -> Result<(Self, Vec<u8>), String> {
        let response = STANDARD.encode(mechanism.response(auth));
        if response.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the access token has {} bytes, more than servers accept", auth.token.len()));
        }
        let command = format!("AUTH {}\r\n", mechanism.name()).into_bytes();
        Ok((Self { mechanism, stage: Stage::Asked { response } }, command))
    }

    /// Handles a reply.
    pub(super) fn handle_reply(&mut self, reply: &Reply) -> TokenStep {
        match (reply.code.0, &self.stage) {
            (334, Stage::Asked { response }) => {
                let line = format!("{response}\r\n").into_bytes();
                self.stage = Stage::Answered;
                TokenStep::Send(line)
            }
            (235, Stage::Answered) => TokenStep::Done,
            (334, Stage::Answered) => {
                self.stage = Stage::Explained { detail: explanation(reply) };
                // RFC 7628 §3.2.3: a response of one ^A. XOAUTH2 has an empty one.
                TokenStep::Send(match self.mechanism {
                    TokenMechanism::OauthBearer => b"AQ==\r\n".to_vec(),
                    TokenMechanism::Xoauth2 => b"\r\n".to_vec(),
                })
            }
            (200..=399, _) => TokenStep::Failed(format!("the smart host answered our login with {reply}")),
            (_, Stage::Explained { detail }) if !detail.is_empty() => {
                TokenStep::Failed(format!("{TOKEN_REFUSED}{reply} ({detail})"))
            }
            _ => TokenStep::Failed(format!("{TOKEN_REFUSED}{reply}")),
        }
    }
}

/// The JSON in a 334 reply that refuses a token, such as `{"status":"401","scope":"https://mail.google.com/"}`.
fn explanation(reply: &Reply) -> String {
    let encoded = reply.lines.first().map(|line| line.trim()).unwrap_or_default();
    let decoded = STANDARD.decode(encoded).unwrap_or_default();
    String::from_utf8_lossy(&decoded).chars().take(DETAIL_CHARS_MAX).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn auth() -> ClientToken {
        ClientToken {
            user: "test@contoso.onmicrosoft.com".to_owned(),
            token: "EwBAAl3BAAUFFpUAo7J3Ve0bjLBWZWCclRC3EoAA".to_owned(),
            host: "smtp.example.com".to_owned(),
            port: 587,
        }
    }

    fn reply(code: u16, text: &str) -> Reply {
        Reply::new(code, None, text.to_owned())
    }

    /// A login after the server asked for the token, and the response.
    fn answered(auth: &ClientToken, mechanism: TokenMechanism) -> (TokenLogin, String) {
        let (mut login, _) = TokenLogin::begin(auth, mechanism).unwrap();
        let TokenStep::Send(line) = login.handle_reply(&reply(334, "")) else { panic!() };
        (login, String::from_utf8(line).unwrap())
    }

    #[test]
    fn xoauth2_matches_the_example_of_microsoft() {
        let (_, command) = TokenLogin::begin(&auth(), TokenMechanism::Xoauth2).unwrap();
        assert_eq!(command, b"AUTH XOAUTH2\r\n", "the token does not belong into the command");
        let (mut login, line) = answered(&auth(), TokenMechanism::Xoauth2);
        let expected = "dXNlcj10ZXN0QGNvbnRvc28ub25taWNyb3NvZnQuY29tAWF1dGg9QmVhcmVyIEV3QkFBbDNCQUFVRkZwVUFvN0ozVmUwYm\
                        pMQldaV0NjbFJDM0VvQUEBAQ==\r\n";
        assert_eq!(line, expected);
        assert_eq!(login.handle_reply(&reply(235, "welcome")), TokenStep::Done);
    }

    #[test]
    fn oauthbearer_names_user_and_host() {
        let odd = ClientToken { user: "a=b,c@corp.example".to_owned(), token: "t".to_owned(), ..auth() };
        let (_, line) = answered(&odd, TokenMechanism::OauthBearer);
        let decoded = String::from_utf8(STANDARD.decode(line.trim_end()).unwrap()).unwrap();
        assert_eq!(
            decoded,
            "n,a=a=3Db=2Cc@corp.example,\x01host=smtp.example.com\x01port=587\x01auth=Bearer t\x01\x01"
        );
    }

    #[test]
    fn refusals_end_with_the_final_reply() {
        let json = STANDARD.encode(r#"{"status":"401"}"#);
        for (mechanism, confirmed) in [(TokenMechanism::Xoauth2, "\r\n"), (TokenMechanism::OauthBearer, "AQ==\r\n")] {
            let (mut login, _) = answered(&auth(), mechanism);
            assert_eq!(login.handle_reply(&reply(334, &json)), TokenStep::Send(confirmed.as_bytes().to_vec()));
            let TokenStep::Failed(why) = login.handle_reply(&reply(535, "no")) else { panic!("{mechanism:?}") };
            assert!(why.contains("535 no") && why.contains("401") && !why.contains(&auth().token), "{why}");
            // Microsoft refuses at once.
            let (mut login, _) = answered(&auth(), mechanism);
            assert!(matches!(login.handle_reply(&reply(535, "no")), TokenStep::Failed(why) if why.contains("535 no")));
        }
        // A success without the token, or after a refusal, is none.
        let (mut early, _) = TokenLogin::begin(&auth(), TokenMechanism::Xoauth2).unwrap();
        assert!(matches!(early.handle_reply(&reply(235, "welcome")), TokenStep::Failed(_)));
        let (mut late, _) = answered(&auth(), TokenMechanism::Xoauth2);
        late.handle_reply(&reply(334, &json));
        assert!(matches!(late.handle_reply(&reply(235, "welcome")), TokenStep::Failed(_)));
    }

    #[test]
    fn tokens_need_tls_and_their_own_mechanisms() {
        let offered = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
        let all = offered(&["LOGIN", "PLAIN", "XOAUTH2", "OAUTHBEARER"]);
        assert_eq!(TokenMechanism::choose(&all, true), Some(TokenMechanism::OauthBearer));
        assert_eq!(TokenMechanism::choose(&all, false), None);
        assert_eq!(TokenMechanism::choose(&offered(&["PLAIN", "XOAUTH2"]), true), Some(TokenMechanism::Xoauth2));
        assert_eq!(TokenMechanism::choose(&offered(&["LOGIN", "PLAIN", "SCRAM-SHA-256"]), true), None);
    }

    #[test]
    fn oversize_token_is_not_sent_and_debug_hides_it() {
        let long = ClientToken { token: "x".repeat(9_200), ..auth() };
        assert!(TokenLogin::begin(&long, TokenMechanism::Xoauth2).is_err());
        let fitting = ClientToken { token: "x".repeat(9_000), ..auth() };
        assert!(TokenLogin::begin(&fitting, TokenMechanism::Xoauth2).is_ok());
        let (login, _) = TokenLogin::begin(&auth(), TokenMechanism::Xoauth2).unwrap();
        let shown = format!("{:?} {login:?}", auth());
        assert!(!shown.contains(&auth().token) && !shown.contains("dXNlcj"), "{shown}");
    }
}
