//! Masks secrets in the transcript of a session. Client lines are shown whole unless they could contain a password:
//! some devices send passwords without being asked, or after a refused `AUTH`.

use super::{Action, Session};
use crate::smtp::Mechanism;
use crate::smtp::command::Command;

/// Replaces a secret.
const MASK: &[u8] = b"*";

impl Session {
    /// Reports a command line to the driver if it records a transcript.
    pub(super) fn record_line(&mut self, line: &[u8]) {
        // Tracked even without a transcript: one may be switched on after a failed login.
        let auth_seen = self.auth_seen;
        self.auth_seen = auth_seen || names_auth(line);
        if self.config.transcript {
            self.act(Action::TranscriptLine(masked(line, auth_seen)));
        }
    }

    /// Starts or stops reporting client lines.
    pub fn set_transcript(&mut self, wanted: bool) {
        self.config.transcript = wanted;
    }

    /// Reports a line of an `AUTH` exchange, fully masked.
    pub(super) fn record_secret(&mut self) {
        self.auth_seen = true;
        if self.config.transcript {
            self.act(Action::TranscriptLine(MASK.to_vec()));
        }
    }
}

fn names_auth(line: &[u8]) -> bool {
    line.windows(4).any(|four| four.eq_ignore_ascii_case(b"AUTH"))
}

/// The line with secrets masked.
fn masked(line: &[u8], auth_seen: bool) -> Vec<u8> {
    let line = line.trim_ascii();
    let mut words = line.split(|byte| byte.is_ascii_whitespace()).filter(|word| !word.is_empty());
    let verb = words.next().unwrap_or_default();
    if verb.eq_ignore_ascii_case(b"AUTH") {
        let mut shown = verb.to_vec();
        let mechanism = words.next().map(|word| String::from_utf8_lossy(word).to_ascii_uppercase());
        let known = mechanism.as_deref().and_then(Mechanism::find);
        if let Some(mechanism) = known {
            shown.push(b' ');
            shown.extend_from_slice(mechanism.as_str().as_bytes());
        }
        if words.next().is_some() || (known.is_none() && mechanism.is_some()) {
            shown.push(b' ');
            shown.extend_from_slice(MASK);
        }
        return shown;
    }
    // For `AUTH:PLAIN …`, `X-AUTH …`, and a user name or password alone on its line.
    if auth_seen || names_auth(line) { without_secrets(line) } else { line.to_vec() }
}

/// The part of a line that cannot be a secret. A password in base64 has no spaces but can look like a verb:
/// `bDAtc2VjcmV0` begins like `BDAT`.
fn without_secrets(line: &[u8]) -> Vec<u8> {
    let begins = |words: &[u8]| line.get(..words.len()).is_some_and(|start| start.eq_ignore_ascii_case(words));
    let end = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
    let (verb, arguments) = line.split_at(end);
    match Command::parse(line) {
        // `RSEt` is base64 for `E!-`. A verb in one case is never base64 of printable text.
        Ok(_) if arguments.is_empty() => {
            let is_one_case = !verb.iter().any(u8::is_ascii_lowercase) || !verb.iter().any(u8::is_ascii_uppercase);
            if is_one_case { verb.to_vec() } else { MASK.to_vec() }
        }
        Ok(Command::Helo(_) | Command::Ehlo(_) | Command::Mail(_) | Command::Rcpt(_) | Command::Bdat(_)) => {
            line.to_vec()
        }
        Ok(Command::Xclient(Ok(_))) => line.to_vec(),
        // Malformed, but clearly a `MAIL` or `RCPT` command.
        Err(_) if begins(b"MAIL FROM:") || begins(b"RCPT TO:") => line.to_vec(),
        // `NOOP`, `HELP` and similar: show the verb, mask the arguments.
        Ok(_) => [verb, b" ", MASK].concat(),
        Err(_) => MASK.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;
    use crate::smtp::session::SessionConfig;

    #[test]
    fn secrets_are_masked_and_nothing_else() {
        for (line, after_auth, shown) in [
            ("EHLO printer.example", false, "EHLO printer.example"),
            ("MAIL FROM:<auth@corp.example> AUTH=<>", false, "MAIL FROM:<auth@corp.example> AUTH=<>"),
            ("AUTH PLAIN AGEAc2VjcmV0", false, "AUTH PLAIN *"),
            ("auth  login  dXNlcg== c2VjcmV0", false, "auth LOGIN *"),
            ("AUTH LOGIN", false, "AUTH LOGIN"),
            ("AUTH", false, "AUTH"),
            ("AUTH secret", false, "AUTH *"),
            ("AUTH NTLM secret", false, "AUTH NTLM *"),
            ("AUTH GSSAPI secret", false, "AUTH *"),
            ("AUTH:PLAIN secret", false, "*"),
            ("AUTHPLAIN secret", false, "*"),
            ("  AUTH PLAIN secret", false, "AUTH PLAIN *"),
            ("X AUTH PLAIN secret", false, "*"),
            ("c2VjcmV0", false, "c2VjcmV0"),
            ("c2VjcmV0", true, "*"),
            ("MAIL FROM:<a@corp.example>", true, "MAIL FROM:<a@corp.example>"),
            ("MAIL FROM: a@corp.example", true, "MAIL FROM: a@corp.example"),
            ("MAIL FORM", true, "*"),
            ("EHLO printer.example", true, "EHLO printer.example"),
            ("BDAT 12 LAST", true, "BDAT 12 LAST"),
            ("QUIT", true, "QUIT"),
            ("noop", true, "noop"),
            ("NOOP secret", true, "NOOP *"),
            ("HELP AUTH PLAIN secret", false, "HELP *"),
            ("XCLIENT secret", true, "XCLIENT *"),
            // "l0-secret", "E!-"
            ("bDAtc2VjcmV0", true, "*"),
            ("RSEt", true, "*"),
        ] {
            assert_eq!(String::from_utf8_lossy(&masked(line.as_bytes(), after_auth)), shown, "{line}");
        }
    }

    /// Tries every upper and lower case spelling that is also base64 of printable text.
    #[test]
    fn verb_that_could_be_a_password_is_masked() {
        let verbs = [
            "HELO", "EHLO", "MAIL", "RCPT", "DATA", "BDAT", "RSET", "QUIT", "NOOP", "VRFY", "EXPN", "HELP", "STARTTLS",
        ];
        let mut texts = 0;
        for verb in verbs {
            for cases in 0..1_u32 << verb.len() {
                let in_case =
                    |(at, byte): (usize, u8)| if cases >> at & 1 == 1 { byte.to_ascii_lowercase() } else { byte };
                let word: Vec<u8> = verb.bytes().enumerate().map(in_case).collect();
                let decoded = String::from_utf8(STANDARD.decode(&word).unwrap());
                if decoded.is_ok_and(|text| !text.chars().any(char::is_control)) {
                    texts += 1;
                    assert_eq!(masked(&word, true), MASK, "{}", String::from_utf8_lossy(&word));
                }
            }
        }
        assert!(texts > 0);
    }

    proptest::proptest! {
        #[test]
        fn password_after_auth_is_masked(password in "(l0-|DAT|\\PC)\\PC{0,30}") {
            let encoded = STANDARD.encode(&password);
            for said in [&encoded, encoded.trim_end_matches('='), password.as_str()] {
                let shown = masked(said.as_bytes(), true);
                // Nothing tells the password `DATA` from the command.
                let is_harmless = ["", "DATA"].contains(&said.trim());
                proptest::prop_assert!(shown == MASK || is_harmless, "{said}: {}", String::from_utf8_lossy(&shown));
            }
        }
    }

    #[test]
    fn unreadable_auth_masks_next_line() {
        // A bare line feed, and a line that is too long: neither is a command, but the next line may be the password.
        for auth in ["AUTH LOGIN\n".to_owned(), format!("AUTH PLAIN {}", "A".repeat(20_000)), "X".repeat(600) + "AUTH"]
        {
            let now = std::time::Instant::now();
            let mut config = SessionConfig { transcript: true, ..SessionConfig::new("mx.test", [192, 0, 2, 7].into()) };
            config.leniencies = crate::smtp::Leniencies::default();
            let mut session = Session::new(config, now);
            let mut heard = Vec::new();
            for said in [auth.as_str(), "dXNlcg==\r\n", "cGFzcw==\r\n", "NOOP\r\n"] {
                while let Some(action) = session.poll_action() {
                    heard.extend(if let Action::TranscriptLine(line) = action { Some(line) } else { None });
                }
                session.handle_bytes(now, said.as_bytes());
            }
            while let Some(action) = session.poll_action() {
                heard.extend(if let Action::TranscriptLine(line) = action { Some(line) } else { None });
            }
            let (last, secrets) = heard.split_last().unwrap();
            assert!(
                last == b"NOOP" && !secrets.is_empty() && secrets.iter().all(|line| line == MASK),
                "{}",
                &auth[..10]
            );
        }
    }
}
