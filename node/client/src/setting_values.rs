//! The value of a setting as people write it and as the admin API has it. The kind of its row decides both.

use jiff::Timestamp;
use posthouse_policy::setting::{Kind, Setting};
use serde_json::Value;

use crate::parse::{self, Expiry};

pub fn is_list(setting: &Setting) -> bool {
    matches!(setting.kind, Kind::List | Kind::Patterns | Kind::Bindings)
}

/// Reads a value as people write it. Bounds, addresses and words are checked by the cluster.
pub fn read(setting: &Setting, text: &str) -> Result<Value, String> {
    let is_empty = text.trim().is_empty();
    let entries = || parse::words(&[text.to_owned()]);
    Ok(match setting.kind {
        Kind::Switch => parse::boolean(text)?.into(),
        Kind::OptionalSwitch | Kind::Date if is_empty => "".into(),
        Kind::OptionalSwitch => if parse::boolean(text).map_err(|_| "write yes or no")? { "yes" } else { "no" }.into(),
        // Here 0 means "not set".
        Kind::Number if parse::is_endless(text) && setting.bounds == Some((1, i32::MAX as u64)) => i32::MAX.into(),
        Kind::Number if !matches!(setting.bounds, Some((0, _))) => {
            text.parse::<u32>().map_err(|_| "write a whole number")?.into()
        }
        Kind::Number | Kind::Limit => parse::limit(text)?.into(),
        Kind::Rate => parse::rate(text)?.into(),
        Kind::Size => parse::size(text)?.into(),
        Kind::Seconds => parse::duration(text)?.as_secs().into(),
        Kind::Milliseconds => u64::try_from(parse::duration(text)?.as_millis()).unwrap_or(u64::MAX).into(),
        Kind::Expiry | Kind::Date => match parse::expiry(text)? {
            Expiry::After(_) if setting.kind == Kind::Date => return Err("write a date, such as 2028-12-31".to_owned()),
            // Empty is never.
            expiry => expiry.at(Timestamp::now()).map(|at| at.to_string()).unwrap_or_default().into(),
        },
        Kind::Choice(_) if !setting.choices.contains(&text) => {
            return Err(format!("possible values: {}", setting.choices.join(", ")));
        }
        Kind::Text | Kind::Address | Kind::Choice(_) | Kind::Pem => text.into(),
        Kind::Word => text.trim().to_ascii_lowercase().replace('-', "_").into(),
        Kind::List => entries().into(),
        Kind::Patterns => Some(text.trim()).into_iter().filter(|_| !is_empty).collect(),
        Kind::Bindings => {
            entries().iter().map(|entry| parse::binding(entry)).collect::<Result<Vec<_>, _>>()?.concat().into()
        }
    })
}

/// A value of the admin API as a file has it: sizes, times and limits as people write them, exactly.
pub fn written(setting: &Setting, value: &Value) -> Value {
    const SIZES: [(u64, &str); 3] = [(1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
    const TIMES: [(u64, &str); 5] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
    let with_unit = |number: u64, units: &[(u64, &str)]| {
        let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
        unit.map(|(size, unit)| format!("{}{unit}", number / size))
    };
    let (number, text) = (value.as_u64().unwrap_or_default(), value.as_str().unwrap_or_default());
    let words = match setting.kind {
        Kind::Number if value.is_null() => return 0.into(),
        Kind::Size => with_unit(number, &SIZES),
        Kind::Seconds | Kind::Milliseconds if number == 0 => Some("0s".to_owned()),
        Kind::Seconds => with_unit(number.saturating_mul(1000), &TIMES),
        Kind::Milliseconds => with_unit(number, &TIMES),
        Kind::Limit | Kind::Rate if number == 0 => Some("unlimited".to_owned()),
        Kind::Expiry if text.is_empty() => Some("never".to_owned()),
        Kind::Expiry | Kind::Date => text.parse().ok().map(date),
        Kind::Pem => Some(text.trim().to_owned()),
        _ => None,
    };
    words.map_or_else(|| value.clone(), Value::from)
}

/// A time; a date if it is at midnight in UTC.
pub fn date(at: Timestamp) -> String {
    let text = at.to_string();
    text.strip_suffix("T00:00:00Z").map_or_else(|| text.clone(), str::to_owned)
}
