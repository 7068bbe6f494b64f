//! What PowerShell's `ConvertTo-Json` writes.

use serde_json::Value;

use super::record::{CONNECTORS, Field, Record, wrong};
use crate::error::Failure;

/// The objects of a document.
///
/// # Errors
/// When it is not JSON, or has other values than objects.
pub(super) fn records(file: &str, text: &str) -> Result<Vec<Record>, Failure> {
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
        Value::Object(object) => {
            let text = |name: &str| object.get(name).and_then(Value::as_str);
            // A switch of a command.
            if let Some(Value::Bool(is_present)) = object.get("IsPresent") {
                return Some(Field::Text(is_present.to_string()));
            }
            Some(match (object.get("value"), object.get("TotalSeconds")) {
                (Some(list @ Value::Array(_)), _) => return field(list),
                (_, Some(seconds)) => Field::Text(format!("{}s", seconds.as_f64().unwrap_or_default().round())),
                // An object of the directory, a range of addresses, and a local address with its port.
                _ => match (text("DistinguishedName"), text("LowerBound"), text("UpperBound"), text("Address")) {
                    (Some(name), ..) => Field::Text(name.to_owned()),
                    (_, Some(first), Some(last), _) => Field::Text(format!("{first}-{last}")),
                    (.., Some(address)) => {
                        let port = object.get("Port").and_then(Value::as_u64);
                        let address = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
                        port.map_or(Field::Object, |port| Field::Text(format!("{address}:{port}")))
                    }
                    // A binding of IIS.
                    _ => match text("Port").filter(|_| object.contains_key("IP")) {
                        Some(port) => Field::Text(format!("{}:{port}:", text("IP").unwrap_or_default())),
                        None => Field::Object,
                    },
                },
            })
        }
    }
}
