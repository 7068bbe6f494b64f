//! Credentials: permitted senders, and the sources of passwords.

use posthouse_proto::v1::{PutCredentialReply, TestCredentialReply};
use serde_json::json;

use super::*;

#[test]
fn a_credential_needs_allowed_senders() {
    let bench = Bench::new();
    let reply = PutCredentialReply { write: Some(written()), generated_password: "Xy7".into() };
    bench.writes(&[]);
    bench.fake.says("put_credential", Ok(reply));
    let ran = bench.run("credential create s@corp.example --generate").exits(2);
    for choice in ["no sender address is allowed", "--sender", "'*' allows any"] {
        assert!(ran.err.contains(choice), "{}", ran.err);
    }
    assert!(bench.fake.asked("put_credential").is_empty());
    let value = bench.run("credential create s@corp.example --own-domain --generate -o json").exits(0).json();
    assert_eq!((&value["password"], &value["revision"]), (&json!("Xy7"), &json!(41)));
    let request = &bench.fake.asked("put_credential")[0];
    assert_eq!(request["credential"]["senders"], json!(["@corp.example"]));
    assert_eq!((&request["generate"], &request["password"]), (&json!(true), &Value::Null));
}

#[test]
fn a_generated_password_has_the_requested_form() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench
        .fake
        .says("put_credential", Ok(PutCredentialReply { write: Some(written()), ..PutCredentialReply::default() }));
    bench.run("credential create fax --sender * --generate --length 12 --alphabet digits --scram").exits(0);
    let asked = &bench.fake.asked("put_credential")[0];
    assert_eq!((&asked["generate_length"], &asked["generate_alphabet"]), (&json!(12), &json!("digits")));
    assert_eq!(asked["scram"], json!(true));
    // Options for a generated password are an error if none is generated.
    bench.run("credential create fax --sender * --length 12 --password-stdin").exits(2);
}

#[test]
fn a_rotation_keeps_the_old_password_for_a_time() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench
        .fake
        .says("put_credential", Ok(PutCredentialReply { write: Some(written()), ..PutCredentialReply::default() }));
    bench.run("credential rotate erp --generate").exits(0);
    bench.run("credential rotate erp --generate --keep-old 2d").exits(0);
    bench.run("credential rotate erp --generate --keep-old forever").exits(0);
    bench.run("credential rotate erp --generate --keep-old 0").exits(0);
    bench.run("credential rotate erp --finish").exits(0);
    bench.run("credential rotate erp --finish --generate").exits(2);
    let asked = bench.fake.asked("put_credential");
    let kept: Vec<&Value> = asked.iter().map(|request| &request["keep_old_secs"]).collect();
    assert_eq!(kept, [&Value::Null, &json!(172_800), &json!(u64::MAX), &json!(0), &Value::Null]);
    assert_eq!((&asked[0]["rotate"], &asked[0]["finish_rotation"]), (&json!(true), &json!(false)));
    assert_eq!((&asked[4]["rotate"], &asked[4]["finish_rotation"]), (&json!(false), &json!(true)));
    assert_eq!(asked[4]["generate"], json!(false));
}

#[test]
fn the_last_certificate_of_a_credential_can_be_removed() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench
        .fake
        .says("put_credential", Ok(PutCredentialReply { write: Some(written()), ..PutCredentialReply::default() }));
    bench.run("credential set dev1 --certificate=").exits(0);
    bench.run("credential set dev1 --certificate subject:CN=dev1,O=Corp --certificate dns:dev1.example").exits(0);
    bench.run("credential create dev2 --sender * --certificate=").exits(2);
    let asked = bench.fake.asked("put_credential");
    let certificates: Vec<&Value> = asked.iter().map(|one| &one["credential"]["certificates"]).collect();
    assert_eq!(certificates, [&json!([]), &json!(["subject:CN=dev1,O=Corp", "dns:dev1.example"])]);
}

#[test]
fn a_password_is_tested_by_exit_code() {
    let bench = Bench::new();
    let no = TestCredentialReply { ok: false, reason: "credential is disabled".into(), ..Default::default() };
    bench.fake.says("test_credential", Ok(no));
    let ran = bench.run_with("credential test erp --password-stdin --source 10.0.0.7", "s3cret\n").exits(1);
    assert!(ran.out.contains("credential is disabled"), "{}", ran.out);
    bench.fake.says("test_credential", Ok(TestCredentialReply { ok: true, ..TestCredentialReply::default() }));
    let ran = bench.run_with("credential test erp --password-stdin", "s3cret\n").exits(0);
    assert!(!ran.out.contains("s3cret"));
    let asked = &bench.fake.asked("test_credential")[0];
    assert_eq!((&asked["password"], &asked["source"]), (&json!("s3cret"), &json!("10.0.0.7")));
}

#[test]
fn a_password_comes_from_standard_input_or_a_file() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench
        .fake
        .says("put_credential", Ok(PutCredentialReply { write: Some(written()), ..PutCredentialReply::default() }));
    bench.run_with("credential create u --sender * --password-stdin", "s3cret\n").exits(0);
    let file = bench.dir.path().join("password");
    std::fs::write(&file, "from file\n").unwrap();
    bench.run(&format!("credential rotate u --password-file {}", file.display())).exits(0);
    bench.run("credential rotate u").exits(2);
    let asked = bench.fake.asked("put_credential");
    assert_eq!((&asked[0]["password"], &asked[1]["password"]), (&json!("s3cret"), &json!("from file")));
    assert_eq!(asked[1]["create"], json!(false));
}
