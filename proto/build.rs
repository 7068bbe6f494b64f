//! Generates `posthouse.v1` from the `.proto` files with protox, so that no `protoc` has to be installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=posthouse");
    let files = [
        "posthouse/v1/admin.proto",
        "posthouse/v1/raft.proto",
        "posthouse/v1/front.proto",
        "posthouse/v1/peer.proto",
        "posthouse/v1/shadow.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    let mut builder = tonic_prost_build::configure();
    // The tables of settings fill these messages by the names of their fields.
    for message in ["Connector", "Route", "Credential", "CredentialSecret"] {
        let path = format!(".posthouse.v1.{message}");
        builder = builder.type_attribute(path, "#[derive(serde::Deserialize)] #[serde(default)]");
    }
    builder
        .type_attribute(".posthouse.v1.StringList", "#[derive(serde::Deserialize)] #[serde(transparent)]")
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
