//! What PowerShell's `ConvertTo-Json` writes. Above its `-Depth` a value is an object with its properties, and below it
//! the text that PowerShell would show. Both become that text.

use std::net::Ipv4Addr;

use posthouse_client::InputError;
use serde_json::{Map, Value};

use super::record::{CONNECTORS, Field, Record, UNKNOWN_IPV6, wrong};

/// The objects of a document.
///
/// # Errors
/// When it is not JSON, or has other values than objects.
pub(super) fn records(file: &str, text: &str) -> Result<Vec<Record>, InputError> {
    let value: Value = serde_json::from_str(text).map_err(|error| {
        wrong(&format!("{file}:{}", error.line()), "this is not JSON", error.to_string(), CONNECTORS)
    })?;
    // Windows PowerShell writes some arrays as {"value": […], "Count": 2}.
    let value = match value {
        Value::Object(mut object)
            if object.contains_key("Count") && object.get("value").is_some_and(Value::is_array) =>
        {
            object.remove("value").unwrap_or_default()
        }
        other => other,
    };
    let objects = if let Value::Array(items) = value { items } else { vec![value] };
    let record = |(index, object): (usize, Value)| {
        let place = format!("{file} object {}", index + 1);
        let Value::Object(object) = object else {
            return Err(wrong(&place, "this is no object", "an export has objects with named values", CONNECTORS));
        };
        let fields = object.iter().filter_map(|(name, value)| Some((name.to_ascii_lowercase(), field(value)?)));
        Ok(Record::new(place, fields.collect()))
    };
    objects.into_iter().enumerate().map(record).collect()
}

fn field(value: &Value) -> Option<Field> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(Field::of(text)),
        Value::Bool(_) | Value::Number(_) => Some(Field::Text(value.to_string())),
        Value::Array(items) => {
            let texts = items.iter().filter_map(field).map(|item| match item {
                Field::Text(text) => Some(text),
                Field::List(_) | Field::Object => None,
            });
            Some(texts.collect::<Option<_>>().map_or(Field::Object, Field::List))
        }
        Value::Object(object) => match object.get("value") {
            Some(list @ Value::Array(_)) => field(list),
            _ => Some(shown(object).map_or(Field::Object, |text| Field::of(&text))),
        },
    }
}

/// The only property of a name, an account or a login that an import needs.
const NAMES: [&str; 6] = ["DistinguishedName", "Expression", "RawIdentity", "UserName", "HostnameString", "Domain"];

/// The text that PowerShell shows for an object; `None` if its properties do not tell it, as those of a size.
fn shown(object: &Map<String, Value>) -> Option<String> {
    let has = |name: &str| object.contains_key(name);
    let text = |name: &str| match field(object.get(name)?)? {
        Field::Text(text) => Some(text),
        Field::List(_) | Field::Object => None,
    };
    let is = |name: &str| object.get(name).and_then(Value::as_bool);
    if has("IsPresent") {
        text("IsPresent")
    } else if is("IsUnlimited") == Some(true) {
        Some("Unlimited".to_owned())
    } else if has("IsUnlimited") || has("value") {
        // An enumeration has its number in `value`, and its names in `Value`.
        text("Value")
    } else if has("TotalSeconds") {
        Some(format!("{}s", object.get("TotalSeconds")?.as_f64()?.round()))
    } else if has("LowerBound") && !has("Expression") {
        Some(format!("{}-{}", text("LowerBound")?, text("UpperBound")?))
    } else if has("IsIPv6LinkLocal") {
        ip_address(object)
    } else if has("IP") {
        // A binding of IIS.
        Some(format!("{}:{}:", text("IP").unwrap_or_default(), text("Port")?))
    } else if has("Port") {
        let address = text("Address").or_else(|| is_ipv6(object.get("Address")?).then(|| UNKNOWN_IPV6.to_owned()))?;
        let address = if address.contains(':') { format!("[{address}]") } else { address };
        Some(format!("{address}:{}", text("Port")?))
    } else if has("Cost") {
        let kind = text("Type").unwrap_or_else(|| "SMTP".to_owned());
        Some(format!("{kind}:{};{}", text("Address")?, text("Cost")?))
    } else if has("IncludeSubDomains") {
        // `Domain` lacks the `*.` of a domain with its subdomains.
        text("Address")
    } else if is("IsIPAddress") == Some(true) {
        Some(format!("[{}]", text("Address")?))
    } else {
        NAMES.into_iter().find_map(text)
    }
}

/// .NET's `IPAddress`. It has an IPv4 address as a number whose lowest byte comes first, and an IPv6 address not at
/// all, unless PowerShell has added the text.
fn ip_address(object: &Map<String, Value>) -> Option<String> {
    if let Some(text) = object.get("IPAddressToString").and_then(Value::as_str) {
        return Some(text.to_owned());
    }
    let number = u32::try_from(object.get("Address")?.as_u64()?).ok()?;
    Some(Ipv4Addr::from(number.to_le_bytes()).to_string())
}

/// Only an IPv6 address has a scope.
fn is_ipv6(address: &Value) -> bool {
    address.get("ScopeId").is_some_and(Value::is_number)
}
