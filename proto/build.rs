//! Generates `posthouse.v1` from the `.proto` files with protox, so that no `protoc` has to be installed. Also
//! writes the names of the admin service's calls, and the table of the calls that the JSON API has, and a macro with all calls of one answer.

use std::collections::BTreeSet;
use std::fmt::Write;

/// Calls that the JSON API leaves out: only members make the first, and the second needs the caller's certificate.
const NOT_AS_JSON: [&str; 2] = ["AddDataKey", "RenewCertificate"];

const ADMIN_CALLS: &str = "
/// Invokes a macro with its arguments, and `method(Request) -> Reply,` for each call of `Admin` without a stream.
#[macro_export]
macro_rules! with_admin_calls {
    ($then:ident!($($first:tt)*)) => { $then!($($first)* METHODS); };
}";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=posthouse");
    let files = [
        "posthouse/v1/admin.proto",
        "posthouse/v1/console.proto",
        "posthouse/v1/raft.proto",
        "posthouse/v1/front.proto",
        "posthouse/v1/peer.proto",
        "posthouse/v1/shadow.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    let mut builder = tonic_prost_build::configure();
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let calls = services.filter(|service| service.name() == "Admin").flat_map(|service| &service.method);
    let names: Vec<&str> = calls.clone().map(|call| call.name()).collect();
    let calls = calls.filter(|call| !call.server_streaming() && !call.client_streaming());
    let (mut methods, mut table, mut unread) = (String::new(), String::from("&[\n"), Vec::new());
    for call in calls {
        let [request, reply] = [call.input_type(), call.output_type()].map(|name| name.replace(".posthouse.v1.", ""));
        let name = call.name();
        writeln!(methods, "{}({request}) -> {reply},", snake_case(name))?;
        if NOT_AS_JSON.contains(&name) {
            continue;
        }
        writeln!(
            table,
            "Self {{ name: {name:?}, path: \"/posthouse.v1.Admin/{name}\", request: from_json::<crate::v1::{request}>, reply: to_json::<crate::v1::{reply}> }},"
        )?;
        unread.push(call.input_type());
    }
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("json_calls.rs"), table + "]")?;
    std::fs::write(out.join("call_names.rs"), format!("&{names:?}"))?;
    std::fs::write(out.join("admin_calls.rs"), ADMIN_CALLS.replace("METHODS", &methods))?;
    // Requests, and the messages in them, are read from JSON. The tables of settings fill some by the same names.
    let mut read = BTreeSet::from([".posthouse.v1.StringList"]);
    while let Some(path) = unread.pop() {
        let mut messages = descriptors.file.iter().flat_map(|file| &file.message_type);
        let found = messages.find(|message| path.strip_prefix(".posthouse.v1.") == Some(message.name()));
        if let Some(message) = found.filter(|_| read.insert(path)) {
            builder =
                builder.message_attribute(path, "#[derive(serde::Deserialize)] #[serde(default, deny_unknown_fields)]");
            unread.extend(message.field.iter().map(|field| field.type_name()));
        }
    }
    builder
        .type_attribute(".posthouse.v1.StringList", "#[derive(serde::Deserialize)] #[serde(transparent)]")
        .enum_attribute(
            ".posthouse.v1.ConfigurationChange",
            "#[derive(serde::Deserialize)] #[serde(rename_all(deserialize = \"snake_case\"))]",
        )
        // Read answers are printed as JSON under their proto names; see posthousectl's `-o json`.
        .type_attribute(".", "#[derive(serde::Serialize)]")
        // The content of messages is not copied once more when it is read. It is never printed.
        .bytes(".posthouse.v1.CopiedChunk.bytes")
        .bytes(".posthouse.v1.CopiedRecord.record")
        .bytes(".posthouse.v1.CopiedRecord.body")
        .field_attribute(".posthouse.v1.CopiedChunk.bytes", "#[serde(skip)]")
        .field_attribute(".posthouse.v1.CopiedRecord.record", "#[serde(skip)]")
        .field_attribute(".posthouse.v1.CopiedRecord.body", "#[serde(skip)]")
        .compile_fds(descriptors)?;
    Ok(())
}

/// The method of a call: `explain_ip` for `ExplainIp`.
fn snake_case(name: &str) -> String {
    let words =
        name.chars().flat_map(|c| c.is_ascii_uppercase().then_some('_').into_iter().chain([c.to_ascii_lowercase()]));
    words.skip(1).collect()
}
