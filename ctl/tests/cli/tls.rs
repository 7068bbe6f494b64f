//! Certificates, and devices with outdated TLS.

use posthouse_proto::v1::{FailedHandshake, ListFailedHandshakesReply};
use serde_json::json;

use super::*;

#[test]
fn a_certificate_is_imported_from_its_files() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("import_certificate", Ok(written()));
    let (cert, key) = (bench.dir.path().join("cert.pem"), bench.dir.path().join("key.pem"));
    let made = rcgen::generate_simple_self_signed(["smtp.corp.example".to_owned()]).unwrap();
    let (cert_pem, key_pem) =
        (made.cert.pem().replace("\r\n", "\n"), made.signing_key.serialize_pem().replace("\r\n", "\n"));
    // Windows Notepad saves it like this.
    std::fs::write(&cert, format!("\u{feff}{}", cert_pem.replace('\n', "\r\n"))).unwrap();
    let line = format!("tls import smtp --cert {} --key {}", cert.display(), key.display());
    let ran = bench.run(&line).exits(8);
    assert!(ran.err.contains("key.pem cannot be used"), "{}", ran.err);
    std::fs::write(&key, &key_pem).unwrap();
    let ran = bench.run(&line).exits(0);
    assert!(!ran.out.contains("PRIVATE") && ran.out.contains("certificate \"smtp\" imported"), "{}", ran.out);
    let asked = &bench.fake.asked("import_certificate")[0];
    assert_eq!((&asked["chain_pem"], &asked["key_pem"]), (&json!(cert_pem), &json!(key_pem)));

    let swapped = format!("tls import smtp --cert {} --key {}", key.display(), cert.display());
    let ran = bench.run(&swapped).exits(8);
    assert!(ran.err.contains("may be swapped"), "{}", ran.err);
}

#[test]
fn a_pfx_file_has_certificate_and_key() {
    crate::needs!("openssl");
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("import_certificate", Ok(written()));
    let file = |name: &str| bench.dir.path().join(name);
    let made = rcgen::generate_simple_self_signed(["smtp.corp.example".to_owned()]).unwrap();
    std::fs::write(file("both.pem"), made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    std::fs::write(file("password"), "secret\r\n").unwrap();
    let openssl = Command::new("openssl")
        .args(["pkcs12", "-export", "-passout", "pass:secret", "-in"])
        .arg(file("both.pem"))
        .arg("-out")
        .arg(file("smtp.pfx"))
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    let pfx = file("smtp.pfx").display().to_string();
    let ran = bench.run(&format!("tls import smtp --cert {pfx}")).exits(8);
    assert!(ran.err.contains("--password-file"), "{}", ran.err);
    let ran = bench.run(&format!("tls import smtp --cert {pfx} --key {}", file("both.pem").display())).exits(8);
    assert!(ran.err.contains("leave out --key") && ran.err.contains("openssl pkcs12"), "{}", ran.err);
    bench.run(&format!("tls import smtp --cert {pfx} --password-file {}", file("password").display())).exits(0);
    let asked = &bench.fake.asked("import_certificate")[0];
    assert_eq!(asked["chain_pem"], json!(made.cert.pem().replace("\r\n", "\n")));
    assert!(asked["key_pem"].as_str().unwrap().starts_with("-----BEGIN PRIVATE KEY-----\n"));
}

#[test]
fn weak_clients_are_an_answer_of_no_and_a_silent_node_is_said() {
    let bench = Bench::new();
    bench.fake.says("list_failed_handshakes", Ok(ListFailedHandshakesReply::default()));
    bench.run("tls check --weak-clients --since 7d").exits(0);
    let asked = &bench.fake.asked("list_failed_handshakes")[0];
    assert_eq!((&asked["since_secs"], &asked["weak_only"]), (&json!(604_800), &json!(true)));
    let handshake = FailedHandshake {
        source: "10.1.0.9".into(),
        port: 465,
        offered: vec!["TLS 1.0".into()],
        weak: true,
        count: 3,
        ..FailedHandshake::default()
    };
    let reply = ListFailedHandshakesReply { handshakes: vec![handshake], unreachable: vec![] };
    bench.fake.says("list_failed_handshakes", Ok(reply.clone()));
    let ran = bench.run("tls check --weak-clients").exits(1);
    assert!(ran.out.contains("10.1.0.9") && ran.out.contains("TLS 1.0"), "{}", ran.out);
    let part = ListFailedHandshakesReply { unreachable: vec!["n3".into()], ..reply };
    bench.fake.says("list_failed_handshakes", Ok(part));
    let ran = bench.run("tls check --weak-clients").exits(5);
    assert!(ran.err.contains("n3 does not answer"), "{}", ran.err);
}

#[test]
fn an_address_without_tls_is_looked_at_without_a_cluster() {
    let bench = Bench::new();
    // A bound port without a listener, which no other test can get meanwhile.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let ran = bench.run(&format!("tls check {} -o json", closed.local_addr().unwrap())).exits(1);
    assert!(ran.json()["endpoints"][0]["problems"][0].as_str().unwrap().starts_with("no TLS: "), "{}", ran.out);
    bench.run("tls check nonsense").exits(2);
}
