//! Generates `posthouse.v1` from the `.proto` files with protox, so that no `protoc` has to be installed. Also
//! writes a constant for each call of the admin service, and for the JSON API the tables
//! of its calls and of all messages with their comments.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use protox::prost_reflect::prost_types::FileDescriptorSet;
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MethodDescriptor};

/// Calls that the JSON API leaves out: only members make the first, and the second needs the caller's certificate.
const NOT_AS_JSON: [&str; 2] = ["AddDataKey", "RenewCertificate"];

/// The fields that have a secret. `Debug` prints only the name of their message. A request is serialized without them,
/// so they cannot reach the audit trail. Errors of the JSON API do not quote them.
const SECRET_FIELDS: [(&str, &[&str]); 29] = [
    ("AddDataKeyRequest", &["data_keys"]),
    ("AddDkimKeyRequest", &["private_key"]),
    ("BeginOidcReply", &["flow"]),
    ("CreateBackupReply", &["file"]),
    ("CreateBackupRequest", &["passphrase"]),
    ("CreateConsoleLinkReply", &["url"]),
    ("CreateCredentialsReply", &["generated_passwords"]),
    ("CreateJoinTokenReply", &["token", "command"]),
    ("DataKeyReply", &["data_key"]),
    ("FrontView", &["signing_key"]),
    ("ImportCertificateRequest", &["key_pem"]),
    ("InitClusterReply", &["admin_key_pem"]),
    ("JoinClusterRequest", &["token"]),
    ("JoinReply", &["front_key"]),
    ("JoinRequest", &["token_secret"]),
    ("OidcReturn", &["flow", "code"]),
    ("PutAdministratorReply", &["key_pem", "token"]),
    ("PutAlertRequest", &["url"]),
    ("PutCredentialReply", &["generated_password"]),
    ("PutCredentialRequest", &["password"]),
    ("PutDirectoryRequest", &["password"]),
    ("PutRouteRequest", &["auth_password", "oauth_secret"]),
    ("RestoreObjectRequest", &["value"]),
    ("SetDailyBackupRequest", &["passphrase"]),
    ("SetSettingsRequest", &["proxy_password", "oidc_secret"]),
    ("SignInReply", &["secret"]),
    ("SignInRequest", &["link", "password"]),
    ("SurveyRequest", &["token_secret"]),
    ("TestCredentialRequest", &["password"]),
];

const ADMIN_CALLS: &str = "
/// A call of the admin service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminCall { NAMES }

impl AdminCall {
    pub const ALL: &[Self] = &[VARIANTS];

    /// In gRPC.
    #[must_use]
    pub fn path(self) -> &'static str { match self { PATHS } }
}

/// Invokes a macro with the names of all calls that have one reply.
#[macro_export]
macro_rules! with_admin_calls {
    ($then:ident) => { $then!(UNARY); };
}
";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=posthouse");
    let files = [
        "posthouse/v1/admin.proto",
        "posthouse/v1/console.proto",
        "posthouse/v1/raft.proto",
        "posthouse/v1/front.proto",
        "posthouse/v1/machine.proto",
        "posthouse/v1/peer.proto",
        "posthouse/v1/shadow.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    let mut builder = tonic_prost_build::configure();
    let (pool, comments) = (DescriptorPool::from_file_descriptor_set(descriptors.clone())?, Comments::of(&descriptors));
    let calls: Vec<_> = pool.get_service_by_name("posthouse.v1.Admin").ok_or("no service Admin")?.methods().collect();
    let mut table = String::from("&[\n");
    let mut unread = Vec::new();
    for call in calls.iter().filter(|call| !call.is_server_streaming()) {
        let (comment, call) = (comments.at(call.parent_file().name(), call.path()), call.method_descriptor_proto());
        let [request, reply] = [call.input_type(), call.output_type()].map(|name| name.replace(".posthouse.v1.", ""));
        let name = call.name();
        if NOT_AS_JSON.contains(&name) {
            continue;
        }
        writeln!(
            table,
            "Self {{ name: {name:?}, call: AdminCall::{name}, comment: {comment:?}, \
             request_schema: &messages::{request}, reply_schema: &messages::{reply}, \
             request: from_json::<crate::v1::{request}>, reply: to_json::<crate::v1::{reply}> }},"
        )?;
        unread.push(call.input_type());
    }
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("json_calls.rs"), table + "]")?;
    std::fs::write(out.join("admin_calls.rs"), admin_calls(&calls))?;
    std::fs::write(out.join("messages.rs"), schemas(&pool, &comments))?;
    let mut debugs = String::new();
    for (name, fields) in SECRET_FIELDS {
        let message = pool.get_message_by_name(&format!("posthouse.v1.{name}")).ok_or(name)?;
        for field in fields {
            message.get_field_by_name(field).ok_or(*field)?;
            if calls.iter().any(|call| call.input() == message) {
                builder =
                    builder.field_attribute(format!(".posthouse.v1.{name}.{field}"), "#[serde(skip_serializing)]");
            }
        }
        builder = builder.skip_debug([format!(".posthouse.v1.{name}")]);
        writeln!(
            debugs,
            "impl std::fmt::Debug for {name} {{ fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {{ \
             f.debug_struct({name:?}).finish_non_exhaustive() }} }}"
        )?;
    }
    std::fs::write(out.join("secret_debugs.rs"), debugs)?;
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
    // The module `rpc` has the client and the server of this service.
    let mut descriptors = descriptors.clone();
    for file in &mut descriptors.file {
        file.service.retain(|service| service.name() != "Admin");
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

/// The enum of the calls, a constant for each call, and `HasWriteOptions` for their requests.
fn admin_calls(calls: &[MethodDescriptor]) -> String {
    let each = |code: fn(&str) -> String| calls.iter().map(|call| code(call.name())).collect::<String>();
    let unary: Vec<&str> = calls.iter().filter(|call| !call.is_server_streaming()).map(|call| call.name()).collect();
    let mut code = ADMIN_CALLS
        .replace("NAMES", &each(|name| format!("{name},")))
        .replace("VARIANTS", &each(|name| format!("Self::{name},")))
        .replace("PATHS", &each(|name| format!("Self::{name} => \"/posthouse.v1.Admin/{name}\",")))
        .replace("UNARY", &unary.join(", "));
    let mut with_options = BTreeSet::new();
    for call in calls {
        let kind = if call.is_server_streaming() { "StreamRpc" } else { "Rpc" };
        let name = call.name();
        let request = call.input().name().to_owned();
        let reply = call.output().name().to_owned();
        code += &format!(
            "#[allow(non_upper_case_globals)]\n\
             pub const {name}: {kind}<v1::{request}, v1::{reply}> = {kind}::new(AdminCall::{name});\n"
        );
        if call.input().get_field_by_name("options").is_some() {
            with_options.insert(request);
        }
    }
    for request in with_options {
        code += &format!(
            "impl HasWriteOptions for v1::{request} {{ \
             fn options_mut(&mut self) -> &mut v1::WriteOptions {{ self.options.get_or_insert_default() }} }}\n"
        );
    }
    code
}

/// The comments above and behind declarations, each as one line, by file and path.
struct Comments(BTreeMap<(String, Vec<i32>), String>);

impl Comments {
    fn of(descriptors: &FileDescriptorSet) -> Self {
        let mut all = BTreeMap::new();
        for file in &descriptors.file {
            for place in file.source_code_info.iter().flat_map(|info| &info.location) {
                let words =
                    [place.leading_comments(), place.trailing_comments()].into_iter().flat_map(str::split_whitespace);
                all.insert((file.name().to_owned(), place.path.clone()), words.collect::<Vec<_>>().join(" "));
            }
        }
        Self(all)
    }

    fn at(&self, file: &str, path: &[i32]) -> &str {
        self.0.get(&(file.to_owned(), path.to_vec())).map_or("", String::as_str)
    }
}

/// A static `MessageSchema` for each message, under its name.
fn schemas(pool: &DescriptorPool, comments: &Comments) -> String {
    let schemas = pool.all_messages().filter(|message| !message.is_map_entry()).map(|message| {
        let (name, file) = (message.name(), message.parent_file());
        let mut fields: Vec<_> = message.fields().collect();
        fields.sort_by(|a, b| a.path().cmp(b.path()));
        let fields: String =
            fields.iter().map(|field| field_schema(field, comments.at(file.name(), field.path()))).collect();
        let comment = comments.at(file.name(), message.path());
        let value = format!("MessageSchema {{ name: {name:?}, comment: {comment:?}, fields: &[{fields}] }}");
        format!("pub static {name}: MessageSchema = {value};\n")
    });
    schemas.collect()
}

fn field_schema(field: &FieldDescriptor, comment: &str) -> String {
    let (kind, shape) = match field.kind() {
        Kind::Message(entry) if field.is_map() => (entry.map_entry_value_field().kind(), "Map"),
        kind if field.is_list() => (kind, "List"),
        kind => (kind, if field.supports_presence() { "Optional" } else { "Single" }),
    };
    let kind = match kind {
        Kind::Message(message) => format!("Message(&{})", message.name()),
        Kind::Bool => "Bool".to_owned(),
        Kind::String => "String".to_owned(),
        Kind::Bytes => "Bytes".to_owned(),
        Kind::Double | Kind::Float => "Float".to_owned(),
        Kind::Uint32 | Kind::Fixed32 => "Integer(0, u32::MAX as u64)".to_owned(),
        Kind::Uint64 | Kind::Fixed64 => "Integer(0, u64::MAX)".to_owned(),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 | Kind::Enum(_) => {
            "Integer(i32::MIN as i64, i32::MAX as u64)".to_owned()
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "Integer(i64::MIN, i64::MAX as u64)".to_owned(),
    };
    let oneof = field.containing_oneof().filter(|_| !field.field_descriptor_proto().proto3_optional());
    let (name, json_name, oneof) = (field.name(), field.json_name(), oneof.as_ref().map(|oneof| oneof.name()));
    let is_secret =
        SECRET_FIELDS.iter().any(|(own, fields)| *own == field.parent_message().name() && fields.contains(&name));
    format!(
        "FieldSchema {{ name: {name:?}, json_name: {json_name:?}, comment: {comment:?}, kind: FieldKind::{kind}, \
         shape: FieldShape::{shape}, oneof: {oneof:?}, is_secret: {is_secret} }},\n"
    )
}
