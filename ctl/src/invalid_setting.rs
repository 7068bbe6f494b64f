//! The cluster refuses a setting by its stored name, which is right for files. This says it with the option that was
//! typed, and corrects the command where the meaning is plain.

use posthouse_policy::advice::command;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::Credential;
use posthouse_policy::route::{SendConnector, SendError};
use posthouse_policy::setting::{Kind, Record, Setting};

use crate::error::Failure;

/// `failure` for the command line `typed`, which is without the program's name. Other errors are unchanged.
pub(crate) fn as_options(failure: Failure, typed: &[String]) -> Failure {
    let (noun, settings): (_, Vec<&Setting>) = match failure.code() {
        "PH-CONN-003" => ("connector", ReceiveConnector::settings().collect()),
        "PH-ROUTE-003" => ("route", SendConnector::settings().collect()),
        "PH-CRED-003" if !typed.iter().any(|word| word.starts_with("--from-file")) => {
            ("credential", Credential::settings().collect())
        }
        _ => return failure,
    };
    let find = |word: &str| settings.iter().copied().find(|setting| setting.key() == word);
    let cause = failure.cause().to_owned();
    let Some(setting) = cause.split([' ', ':']).next().and_then(find) else { return failure };
    // Further on, a word without an underscore may be a value or plain English.
    let option = |(at, word): (usize, &str)| match (word, find(word).filter(|_| at == 0 || word.contains('_'))) {
        ("tls_ca", _) => "--tls-ca-file".to_owned(),
        (_, Some(setting)) => format!("--{}", setting.long_flag()),
        (_, None) => word.to_owned(),
    };
    let fix = match corrected(setting, &cause, typed) {
        Some(words) => command!("posthousectl").typed(words).to_string(),
        None => format!("correct --{}: {}", setting.long_flag(), command!("posthousectl", noun, "set --help")),
    };
    failure.with_cause(cause.split(' ').enumerate().map(option).collect::<Vec<_>>().join(" ")).with_fix(&fix)
}

/// The command line that was meant.
fn corrected(setting: &Setting, cause: &str, typed: &[String]) -> Option<Vec<String>> {
    let mut words = typed.to_vec();
    if cause == SendError::TlsNotVerified.to_string() {
        let is_typed = |word: &String| word.starts_with("--tls-ca-file") || word.starts_with("--tls-names");
        let mode = typed.iter().position(|word| word == "--tls").and_then(|at| words.get_mut(at + 1));
        match (typed.iter().any(is_typed), mode) {
            (true, Some(mode)) => "verified".clone_into(mode),
            (true, None) => words.extend(["--tls", "verified"].map(str::to_owned)),
            (false, _) => words.extend(["--tls-ca-file", "", "--tls-names", ""].map(str::to_owned)),
        }
        return Some(words);
    }
    let is_flag = |word: &String| {
        word.strip_prefix("--").is_some_and(|key| posthouse_client::setting_flags::is_key(setting, key))
    };
    let value = words.get_mut(typed.iter().position(is_flag)? + 1)?;
    match (setting.name, setting.kind, value.parse::<u64>()) {
        ("banner", ..) if !value.starts_with("220 ") => value.insert_str(0, "220 "),
        ("max_header_size", _, Ok(1..2048)) => value.push_str("KB"),
        (_, Kind::Size, Ok(1..2048)) => value.push_str("MB"),
        _ => return None,
    }
    Some(words)
}
