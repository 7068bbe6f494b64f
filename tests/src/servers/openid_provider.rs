//! An OpenID provider inside the test, by HTTPS. It checks the client as OpenID Connect Core §3.1.3.2 says. OpenSSL signs
//! its tokens.

use std::collections::BTreeMap;
use std::io::{Result, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::tls_server::{Talk, TlsServer};
use super::token_endpoint::{Form, form, reply, request};

pub const CLIENT_ID: &str = "console-client";
pub const CLIENT_SECRET: &str = "Zx8~secret&of=the client";

/// Runs until the process ends.
#[derive(Clone)]
pub struct OpenIdProvider {
    pub issuer: String,
    /// PEM. The key of its certificate signs tokens, too.
    pub key: PathBuf,
    /// The request of the browser and the ID token, for each unused code.
    codes: Arc<Mutex<BTreeMap<String, (Form, String)>>>,
}

fn openssl(args: &[&str], key: &Path, input: &[u8]) -> Vec<u8> {
    let mut child =
        Command::new("openssl").args(args).arg(key).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap().stdout
}

impl OpenIdProvider {
    pub fn start(tls: &TlsServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = format!("https://{}/tenant/v2.0", listener.local_addr().unwrap());
        let provider = Self { issuer, key: tls.key.clone(), codes: Arc::default() };
        let (running, tls) = (provider.clone(), tls.clone());
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(running.serve(&mut tls.accept(stream))))
        });
        provider
    }

    /// A person signs in at `url`. The ID token has the usual claims, overwritten by `claims`, where `alg` stands for
    /// that of the header, and it is signed with `key`. Returns the address that the browser is sent back to.
    pub fn authorize(&self, url: &str, claims: &Value, key: &Path) -> String {
        let asked = form(url.strip_prefix(&format!("{}/authorize?", self.issuer)).unwrap());
        assert_eq!(
            [&asked["client_id"], &asked["response_type"], &asked["code_challenge_method"]],
            [CLIENT_ID, "code", "S256"]
        );
        let now = jiff::Timestamp::now().as_second();
        let mut all = json!({"iss": self.issuer, "aud": CLIENT_ID, "nbf": now, "exp": now + 3600, "nonce": asked["nonce"], "alg": "RS256"});
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let header = json!({"alg": all["alg"], "kid": "key-1"});
        let signed = [header, all].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(openssl(&["dgst", "-sha256", "-sign"], key, signed.as_bytes()));
        let code = format!("code-{}", asked["nonce"]);
        let back = format!("{}?code={code}&state={}", asked["redirect_uri"], asked["state"]);
        self.codes.lock().unwrap().insert(code, (asked, format!("{signed}.{signature}")));
        back
    }

    fn serve(&self, stream: &mut impl Talk) -> Result<()> {
        let ((line, sent), issuer) = (request(stream)?, &self.issuer);
        let answer = match line.split(' ').nth(1).and_then(|path| path.strip_prefix("/tenant/v2.0/")) {
            Some(".well-known/openid-configuration") => Some(json!({
                "issuer": issuer,
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
                "jwks_uri": format!("{issuer}/keys"),
            })),
            Some("keys") => Some(json!({"keys": [{"kty": "RSA", "kid": "key-1", "e": "AQAB", "n": self.modulus()}]})),
            Some("token") => self.id_token(&sent).map(|token| json!({"token_type": "Bearer", "id_token": token})),
            _ => None,
        };
        match answer {
            Some(answer) => reply(stream, 200, "", &answer.to_string()),
            None => reply(stream, 400, "", r#"{"error":"invalid_grant"}"#),
        }
    }

    fn id_token(&self, sent: &Form) -> Option<String> {
        let (asked, token) = self.codes.lock().unwrap().remove(sent.get("code")?)?;
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, sent.get("code_verifier")?.as_bytes()));
        let is_client = sent.get("client_id")? == CLIENT_ID && sent.get("client_secret")? == CLIENT_SECRET;
        (is_client && challenge == asked["code_challenge"] && *sent.get("redirect_uri")? == asked["redirect_uri"])
            .then_some(token)
    }

    fn modulus(&self) -> String {
        let printed = openssl(&["rsa", "-noout", "-modulus", "-in"], &self.key, b"");
        let digits = printed.trim_ascii().strip_prefix(b"Modulus=").unwrap().chunks(2);
        URL_SAFE_NO_PAD
            .encode(digits.map(|two| u8::from_str_radix(str::from_utf8(two).unwrap(), 16).unwrap()).collect::<Vec<_>>())
    }
}
