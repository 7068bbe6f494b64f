//! Checks an ID token (OpenID Connect Core §3.1.3.7): signature, issuer, audience, end and nonce.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256, RsaPublicKeyComponents,
    UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

/// By how much the clocks of provider and node may differ.
const LEEWAY_SECS: f64 = 120.0;

/// What the token must say.
pub(super) struct Expected<'a> {
    pub(super) issuer: &'a str,
    pub(super) client_id: &'a str,
    pub(super) nonce: &'a str,
    pub(super) now_secs: i64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("the ID token cannot be read")]
    Malformed,
    #[error("the ID token has no valid signature of the provider, by RS256, PS256, ES256 or EdDSA")]
    Signature,
    #[error("the ID token is from another issuer")]
    Issuer,
    #[error("the ID token is for another client")]
    Audience,
    #[error("the ID token has expired or is not valid yet; compare the clocks")]
    Time,
    #[error("the ID token belongs to another sign-in")]
    Nonce,
}

/// The claims of a valid token. `keys` is the provider's key set (RFC 7517 §5).
pub(super) fn verify(token: &str, keys: &Value, expected: &Expected<'_>) -> Result<Value, TokenError> {
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let json = |part| serde_json::from_slice::<Value>(&bytes(part)?).ok();
    let ((header, claims), signature) =
        json(header).zip(json(claims)).zip(bytes(signature)).ok_or(TokenError::Malformed)?;
    let mut keys = keys["keys"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|key| header["kid"].is_null() || key["kid"] == header["kid"]);
    if !keys.any(|key| is_signed_with(key, &header["alg"], signed.as_bytes(), &signature).is_some()) {
        return Err(TokenError::Signature);
    }
    let is_for_us = match &claims["aud"] {
        Value::Array(all) => {
            all.iter().any(|one| one == expected.client_id) && (all.len() == 1 || claims["azp"] == expected.client_id)
        }
        one => one == expected.client_id,
    };
    let now = expected.now_secs as f64;
    let has_begun = claims["nbf"].as_f64().is_none_or(|begin| begin <= now + LEEWAY_SECS);
    let checks = [
        (claims["iss"] == expected.issuer, TokenError::Issuer),
        (is_for_us, TokenError::Audience),
        (has_begun && claims["exp"].as_f64().is_some_and(|end| now < end + LEEWAY_SECS), TokenError::Time),
        (claims["nonce"] == expected.nonce, TokenError::Nonce),
        (claims["sub"].as_str().is_some_and(|subject| (1..=255).contains(&subject.len())), TokenError::Malformed),
    ];
    checks.into_iter().find(|(holds, _)| !holds).map_or(Ok(claims), |(_, error)| Err(error))
}

/// `None` if not. The kind of the key must fit the algorithm, so `none` and `HS256` never pass.
fn is_signed_with(key: &Value, algorithm: &Value, signed: &[u8], signature: &[u8]) -> Option<()> {
    let part = |name: &str| bytes(key[name].as_str()?);
    match (algorithm.as_str()?, key["kty"].as_str()?) {
        (name @ ("RS256" | "PS256"), "RSA") => {
            let padding = if name == "RS256" { &RSA_PKCS1_2048_8192_SHA256 } else { &RSA_PSS_2048_8192_SHA256 };
            // Some providers begin the modulus with a zero.
            let n: Vec<u8> = part("n")?.into_iter().skip_while(|byte| *byte == 0).collect();
            RsaPublicKeyComponents { n, e: part("e")? }.verify(padding, signed, signature).ok()
        }
        ("EdDSA" | "Ed25519", "OKP") => UnparsedPublicKey::new(&ED25519, part("x")?).verify(signed, signature).ok(),
        // SEC 1 §2.3.3: 4 begins a point with both coordinates.
        ("ES256", "EC") => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [vec![4], part("x")?, part("y")?].concat())
            .verify(signed, signature)
            .ok(),
        _ => None,
    }
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The example of RFC 7515 §A.3. It has no audience, which is checked after the signature.
    #[test]
    fn es256_is_verified() {
        let token = "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19y\
                     b290Ijp0cnVlfQ.DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";
        let (x, y) = ("f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0");
        let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y}]});
        let expected = Expected { issuer: "joe", client_id: "console", nonce: "", now_secs: 0 };
        assert_eq!(verify(token, &keys, &expected), Err(TokenError::Audience));
        assert_eq!(verify(&token.replace(".DtEh", ".EtEh"), &keys, &expected), Err(TokenError::Signature));
    }
}
