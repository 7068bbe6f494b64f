//! Calls to a node's cluster port with any client certificate, by curl. Requests are encoded here, because the tests
//! use no code of the product.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::cluster::repository;

/// Status codes of gRPC.
pub const OK: &str = "0";
pub const INVALID_ARGUMENT: &str = "3";
pub const PERMISSION_DENIED: &str = "7";
pub const FAILED_PRECONDITION: &str = "9";

/// Calls each of these methods (`Admin/ListNodes`) with this request, and returns the gRPC status of each. `identity`
/// is the directory with the client's certificate and key.
pub fn call(address: SocketAddr, identity: &Path, methods: &[String], request: &[u8]) -> Vec<String> {
    call_with_header(address, identity, methods, request, &[])
}

/// As [`call`], with the `CallHeader` that a member sends, unless `header` is empty.
pub fn call_with_header(
    address: SocketAddr,
    identity: &Path,
    methods: &[String],
    request: &[u8],
    header: &[u8],
) -> Vec<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    // A byte for "not compressed", and the length.
    let length = u32::try_from(request.len()).unwrap().to_be_bytes();
    std::fs::write(file.path(), [&[0], &length[..], request].concat()).unwrap();
    let mut command = Command::new("curl");
    command.args(["-sS", "-k", "-D", "-", "--http2", "--max-time", "20"]);
    command.args(["-H", "content-type: application/grpc", "-H", "te: trailers"]);
    if !header.is_empty() {
        command.args(["-H", &format!("posthouse-call-bin: {}", STANDARD_NO_PAD.encode(header))]);
    }
    command.arg("--cert").arg(identity.join("identity.crt")).arg("--key").arg(identity.join("identity.key"));
    command.arg("--data-binary").arg(format!("@{}", file.path().display()));
    for method in methods {
        command.args(["-o", "/dev/null", &format!("https://{address}/posthouse.v1.{method}")]);
    }
    let output = command.output().expect("curl; tests/run.sh installs it");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    let answers: Vec<_> = said.lines().filter_map(|line| line.strip_prefix("grpc-status: ")).collect();
    assert_eq!(answers.len(), methods.len(), "{methods:?}: {said}");
    answers.into_iter().map(|status| status.trim().to_owned()).collect()
}

/// The methods of a service, from its contract.
pub fn methods(service: &str) -> Vec<String> {
    let files = std::fs::read_dir(repository().join("proto/posthouse/v1")).unwrap();
    let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let start = format!("service {service} {{");
    let body = text.split_once(&start).and_then(|(_, rest)| rest.split_once("\n}")).expect("the service").0;
    let names = body.lines().filter_map(|line| line.trim_start().strip_prefix("rpc ")?.split('(').next());
    names.map(|name| format!("{service}/{name}")).collect()
}

/// A field with a number, in protobuf's encoding. Field numbers are below 16.
pub fn number(field: u8, value: u64) -> Vec<u8> {
    [vec![field << 3], varint(value)].concat()
}

/// A field with text, bytes or a message.
pub fn bytes(field: u8, value: &[u8]) -> Vec<u8> {
    [vec![field << 3 | 2], varint(value.len() as u64), value.to_vec()].concat()
}

/// Seven bits in each byte, the lowest first. The highest bit says that more follow.
fn varint(mut value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    while value >= 0x80 {
        encoded.push(value as u8 | 0x80);
        value >>= 7;
    }
    encoded.push(value as u8);
    encoded
}
