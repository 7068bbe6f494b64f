#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::super::dkim_key::{DkimAlgorithm, NewDkimKey};
use super::*;

fn key(algorithm: DkimAlgorithm) -> SigningKey {
    let made = NewDkimKey::generate(algorithm).unwrap();
    SigningKey::new("corp.example", "s1", algorithm, &made.private_key).unwrap()
}

fn body_hash(pieces: &[&[u8]]) -> String {
    let mut body = RelaxedBody::default();
    pieces.iter().for_each(|piece| body.add(piece));
    STANDARD.encode(body.finish())
}

fn hash_of(text: &str) -> String {
    STANDARD.encode(sha256(text.as_bytes()))
}

#[test]
fn body_is_relaxed_as_the_rfc_shows() {
    // RFC 6376 §3.4.5.
    assert_eq!(body_hash(&[b" C \r\nD \t E\r\n\r\n\r\n"]), hash_of(" C\r\nD E\r\n"));
    // §3.4.4: an empty body stays empty.
    for empty in ["", "\r\n", "\r\n\r\n", " \t\r\n \r\n"] {
        assert_eq!(body_hash(&[empty.as_bytes()]), hash_of(""), "{empty:?}");
    }
    assert_eq!(body_hash(&[b"\r\n\r\na"]), hash_of("\r\n\r\na\r\n"));
}

#[test]
fn header_is_relaxed_as_the_rfc_shows() {
    // RFC 6376 §3.4.5.
    for (field, expected) in [("A: X\r\n", "a:X"), ("B : Y\t\r\n\tZ  \r\n", "b:Y Z"), ("C:\r\n", "c:")] {
        let mut relaxed = Vec::new();
        relax_field(field.as_bytes(), &mut relaxed);
        assert_eq!(String::from_utf8(relaxed).unwrap(), expected);
    }
}

#[test]
fn last_field_of_a_name_is_signed_first() {
    let (names, signed) = signed_fields(b"Received: x\r\nFrom: a\r\nSubject: 1\r\nfrom: b\r\nX-Other: y\r\n");
    assert_eq!(names[..3], ["from", "from", "from"]);
    assert_eq!(names.iter().filter(|name| **name == "subject").count(), 2);
    assert!(!names.contains(&"received") && names.contains(&"reply-to") && !names.contains(&"list-id"));
    assert_eq!(signed, b"from:b\r\nfrom:a\r\nsubject:1\r\n");
}

#[test]
fn signature_fits_in_short_lines() {
    let keys = [key(DkimAlgorithm::Rsa), key(DkimAlgorithm::Ed25519)];
    let mut signer = Signer::default();
    signer.add(b"From: a@corp.example\r\nTo: b@partner.example\r\n\r\ntext\r\n");
    let signed = signer.sign(&keys, 1_700_000_000).unwrap();
    assert!(signed.split("\r\n").all(|line| line.len() <= 78), "{signed}");
    assert_eq!(signed.matches("DKIM-Signature: v=1; a=").count(), 2);
    assert!(signed.contains("a=rsa-sha256") && signed.contains("a=ed25519-sha256") && signed.ends_with("\r\n"));
}

#[test]
fn closest_domain_with_keys_signs() {
    let domain = |name: &str| Domain::parse(name).unwrap();
    let has_keys = |name: &str| ["corp.example", "lab.corp.example"].contains(&name);
    assert_eq!(signing_domain(&domain("x.lab.corp.example"), has_keys), Some("lab.corp.example"));
    assert_eq!(signing_domain(&domain("alerts.corp.example"), has_keys), Some("corp.example"));
    for other in ["example", "othercorp.example", "[192.0.2.1]"] {
        assert_eq!(signing_domain(&domain(other), has_keys), None, "{other}");
    }
}

proptest! {
    #[test]
    fn parts_do_not_change_the_signature(
        message in "From: a\r\n(To:  [a-c \t]{0,9}\r\n){0,2}\r\n([a. \t]{0,6}\r\n){0,9}[ a]{0,3}",
        size in 1_usize..9,
    ) {
        // Ed25519 signatures of the same text are equal.
        let key = key(DkimAlgorithm::Ed25519);
        let signed = |size: usize| {
            let mut signer = Signer::default();
            message.as_bytes().chunks(size).for_each(|part| signer.add(part));
            signer.sign([&key], 7).unwrap()
        };
        prop_assert_eq!(signed(size), signed(usize::MAX));
    }
}
