//! Reads TOML configuration files, and defines the settings that node and front share. Errors name file, line, key and,
//! where the line shows what was meant, the right spelling.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use toml::de::DeTable;

use crate::log_output::LogOutput;
use crate::text_file;
use crate::variables;

/// Why a configuration file cannot be used. Programs exit with code 64.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file is missing or not readable.
    #[error("{path}: cannot be read: {source}", path = path.display())]
    Read {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Not TOML, an unknown key, or a value of the wrong kind.
    #[error("{path}:{line}:{column}: {message}{hint}\n  |\n  | {excerpt}", path = path.display())]
    Parse {
        /// Which file.
        path: PathBuf,
        /// From 1.
        line: usize,
        /// From 1.
        column: usize,
        /// What is wrong.
        message: String,
        /// `; did you mean …?`, `; write …`, or nothing.
        hint: String,
        /// The line.
        excerpt: String,
    },
    /// A value is invalid, or does not fit the others.
    #[error("{path}: {key}: {cause}", path = path.display())]
    Value {
        /// Which file.
        path: PathBuf,
        /// Which key, as a dotted path.
        key: String,
        /// Why.
        cause: String,
    },
}

impl ConfigError {
    /// The error of a key in the file at `path`, with the variables that its value came from.
    #[must_use]
    pub fn value(path: &Path, key: &str, cause: &str) -> Self {
        let written = || {
            let table: toml::Table = text_file::read_toml(path, FILE_BYTES_MAX).ok()?.parse().ok()?;
            let (section, name) = key.split_once('.').filter(|_| table.contains_key("join"))?;
            Some(table.get(section)?.get(name)?.to_string())
        };
        let variables = variables::values_in(path, &path.is_file().then(written).flatten().unwrap_or_default());
        Self::Value { path: path.to_owned(), key: key.to_owned(), cause: format!("{cause}{variables}") }
    }
}

/// Reads a TOML file into `T`, which should have `deny_unknown_fields`.
///
/// # Errors
/// When the file cannot be read or parsed.
pub fn load_toml<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    let text = text_file::read_toml(path, FILE_BYTES_MAX);
    parse_toml(path, &text.map_err(|source| ConfigError::Read { path: path.to_owned(), source })?)
}

/// Far more than any node or front needs.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Parses TOML text that came from `path`.
///
/// # Errors
/// As [`load_toml`].
pub fn parse_toml<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, ConfigError> {
    let mut table = DeTable::parse(text);
    if let Ok(Err((offset, message))) = table.as_mut().map(|table| variables::expand_file(path, table.get_mut())) {
        let (line, column) = place_of(text, offset);
        let excerpt = text.lines().nth(line - 1).unwrap_or_default().trim_end().to_owned();
        return Err(ConfigError::Parse { path: path.to_owned(), line, column, message, hint: String::new(), excerpt });
    }
    table.and_then(|table| T::deserialize(toml::Deserializer::from(table))).map_err(|error| {
        let (mut line, mut column) = place(text, &error);
        let once = section_to_write_once::<T>(text, line, error.message());
        if let Some((header, _)) = once {
            (line, column) = (header, 1);
        }
        let excerpt = text.lines().nth(line - 1).unwrap_or_default().trim_end().to_owned();
        let corrected = match once {
            Some((_, name)) => Some(("this section cannot be repeated".to_owned(), format!("[{name}]"))),
            None => correction(error.message(), &excerpt),
        };
        let (message, hint) = match corrected {
            _ if excerpt.contains("${") && !text.contains("[join]") => {
                (error.message().to_owned(), "; variables work only in a file with a section [join]".to_owned())
            }
            Some((message, right)) => (message, format!("; write {right}")),
            None => (error.message().to_owned(), did_you_mean(error.message()) + &variables::values_in(path, &excerpt)),
        };
        ConfigError::Parse { path: path.to_owned(), line, column, message, hint, excerpt }
    })
}

/// Line and column of an error, from 1.
fn place(text: &str, error: &toml::de::Error) -> (usize, usize) {
    place_of(text, error.span().map_or(0, |span| span.start))
}

fn place_of(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset.min(text.len())).unwrap_or_default();
    let column = before.rsplit('\n').next().map_or(0, |rest| rest.chars().count()) + 1;
    (before.matches('\n').count() + 1, column)
}

/// The line and name of the section around a line, if `[[name]]` should be `[name]`: serde then takes the section for a
/// list of its values, and its message is about something else.
fn section_to_write_once<'a, T: DeserializeOwned>(text: &'a str, line: usize, said: &str) -> Option<(usize, &'a str)> {
    let lines = || text.lines().map(str::trim).enumerate();
    let (header, section) = lines().take(line).filter(|(_, line)| line.starts_with('[')).last()?;
    let name = section.strip_prefix("[[")?.split(']').next()?;
    if lines().filter(|(_, line)| *line == section).count() > 1 {
        return None;
    }
    let changed: String =
        lines().map(|(at, line)| if at == header { format!("[{name}]\n") } else { format!("{line}\n") }).collect();
    // A mistake further on has the same message in both forms.
    let is_right = |error: toml::de::Error| place(&changed, &error).0 != header + 1 && error.message() != said;
    toml::from_str::<T>(&changed).err().is_none_or(is_right).then_some((header + 1, name))
}

/// What is wrong with a line, and its right form, if the line shows what was meant.
fn correction(message: &str, line: &str) -> Option<(String, String)> {
    let said = |right: String| Some((message.to_owned(), right));
    let needs_list = message.contains("expected a sequence");
    if let Some(section) = line.trim().strip_prefix('[') {
        let name = section.split(']').next()?;
        return needs_list.then(|| ("this section may be repeated".to_owned(), format!("[[{name}]]")));
    }
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim(), value.split(" #").next()?.trim());
    let bare = value.trim_matches(['"', '\'']);
    let truth = match bare.to_ascii_lowercase().as_str() {
        "true" | "yes" => Some(true),
        "false" | "no" => Some(false),
        _ => None,
    };
    if !value.starts_with(['"', '\'', '[', '{']) && !value.is_empty() {
        if let Some(truth) = truth.filter(|truth| truth.to_string() != value) {
            return Some(("TOML has only true and false".to_owned(), format!("{key} = {truth}")));
        }
        let is_toml = format!("value = {value}").parse::<toml::Table>().is_ok();
        let needs_quotes = !is_toml || message.contains("expected a string");
        return needs_quotes.then(|| ("text needs quotes".to_owned(), format!("{key} = \"{bare}\"")));
    }
    if needs_list {
        return said(format!("{key} = [{value}]"));
    }
    if message.contains("invalid socket address syntax") {
        let port = bare.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        let right = match (bare.parse::<IpAddr>(), port) {
            (Ok(IpAddr::V4(address)), _) => format!("ADDRESS:PORT: {key} = \"{address}:PORT\""),
            (Ok(IpAddr::V6(address)), _) => format!("[ADDRESS]:PORT: {key} = \"[{address}]:PORT\""),
            (Err(_), Some(port)) => {
                format!("ADDRESS:PORT, such as {key} = \"0.0.0.0:{port}\" for all IPv4 addresses")
            }
            (Err(_), None) => format!("ADDRESS:PORT: {key} = \"0.0.0.0:PORT\" for all IPv4 addresses"),
        };
        return Some(("this is not an address with a port".to_owned(), right));
    }
    if !message.starts_with("invalid type: string") {
        return None;
    }
    let is_number = message.contains("expected u") || message.contains("expected i");
    match (bare.parse::<u64>(), truth) {
        (Ok(number), _) if is_number => said(format!("{key} = {number}")),
        (_, Some(truth)) if message.contains("expected a boolean") => said(format!("{key} = {truth}")),
        _ => None,
    }
}

/// Finds the most similar key in serde's text "unknown field `x`, expected one of `a`, `b`".
fn did_you_mean(message: &str) -> String {
    if !message.starts_with("unknown field") && !message.starts_with("unknown variant") {
        return String::new();
    }
    let mut words = message.split('`').skip(1).step_by(2);
    let Some(wrong) = words.next() else { return String::new() };
    let near = words.map(|word| (strsim::damerau_levenshtein(wrong, word), word)).min();
    match near {
        Some((distance, word)) if distance <= 3.min(wrong.len() / 2 + 1) => format!("; did you mean `{word}`?"),
        _ => String::new(),
    }
}

/// Reads `"30s"`, `"1m 30s"`, `"500ms"`.
///
/// # Errors
/// When the text is not a duration.
pub fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    humantime::parse_duration(&text)
        .map_err(|error| serde::de::Error::custom(format!("`{text}` is not a duration such as \"30s\": {error}")))
}

/// `[log]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    pub output: LogOutput,
    /// Of lines on standard output.
    pub format: LogFormat,
    /// `tracing` directives: `info`, `info,posthouse_front=debug`.
    #[serde(deserialize_with = "log_level")]
    pub level: String,
}

/// Checks each directive, because `tracing` takes an unknown level for the name of a module, and logs nothing else.
fn log_level<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    // Directives for spans may have commas inside.
    if text.contains('[') {
        return Ok(text);
    }
    let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    // `tracing` takes an unknown word for a module. Beside a level that is meant, alone it is a mistake.
    let names_level = parts.iter().any(|part| log_level_name(part).is_ok());
    let directives: Result<Vec<String>, String> = parts.iter().map(|part| log_directive(part, names_level)).collect();
    match directives {
        Ok(directives) if directives.is_empty() => Err(serde::de::Error::custom("a log level is missing")),
        directives => directives.map(|directives| directives.join(",")).map_err(serde::de::Error::custom),
    }
}

/// A level as `tracing` writes it.
fn log_level_name(level: &str) -> Result<String, String> {
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    match level.to_ascii_lowercase().as_str() {
        "warning" => Ok("warn".to_owned()),
        known if LEVELS.contains(&known) || matches!(known, "0" | "1" | "2" | "3" | "4" | "5") => Ok(known.to_owned()),
        _ => Err(format!("`{level}` is not a log level; the levels are {}", LEVELS.join(", "))),
    }
}

/// `info`, `posthouse_front=debug`, or `posthouse_front` for all of its lines.
fn log_directive(text: &str, names_level: bool) -> Result<String, String> {
    let is_module = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':' | b'-'))
    };
    match text.split_once('=') {
        Some((module, level)) if is_module(module) => Ok(format!("{module}={}", log_level_name(level)?)),
        Some((module, _)) => Err(format!("`{module}` is not the name of a module, such as posthouse_front")),
        None => match log_level_name(text) {
            Err(_) if is_module(text) && (names_level || text.starts_with("posthouse")) => Ok(text.to_owned()),
            level => level,
        },
    }
}

impl Default for LogSection {
    fn default() -> Self {
        Self { output: LogOutput::Stdout, format: LogFormat::Auto, level: "info".to_owned() }
    }
}

impl LogSection {
    /// The key and cause of values that do not fit each other.
    #[must_use]
    pub fn mistake(&self) -> Option<(&'static str, &'static str)> {
        let is_wrong = self.output != LogOutput::Stdout && self.format == LogFormat::Text;
        is_wrong.then_some(("log.format", "can be \"text\" only with log.output = \"stdout\"; leave it out"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    Auto,
    /// JSON lines.
    Json,
    /// Plain text.
    Text,
}

/// Whether `name` is a valid host name label (RFC 1123 §2.1), because it becomes part of a certificate's name.
#[must_use]
pub fn is_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Whether `address` is `host:port`.
#[must_use]
pub fn is_host_and_port(address: &str) -> bool {
    let is_host = |host: &str| !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control());
    address.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// Two sockets of a file that cannot both be bound. Port 0 is a free one.
#[must_use]
pub fn same_socket(sockets: &[(&'static str, SocketAddr)]) -> Option<String> {
    let is_same = |a: &SocketAddr, b: &SocketAddr| {
        let is_everywhere = a.ip().is_unspecified() || b.ip().is_unspecified();
        a.port() == b.port() && a.port() != 0 && a.is_ipv4() == b.is_ipv4() && (a.ip() == b.ip() || is_everywhere)
    };
    sockets.iter().enumerate().find_map(|(index, (key, address))| {
        let (other_key, other) = sockets[..index].iter().find(|(_, other)| is_same(address, other))?;
        Some(format!("{key} = {address} and {other_key} = {other} need the same port; change one of them"))
    })
}

/// What to do about a socket that cannot be bound, where that is known.
#[must_use]
pub fn port_advice(error: &std::io::Error, address: &str) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if error.kind() == std::io::ErrorKind::AddrInUse => {
            format!("; to see which program has it: sudo ss -ltnp 'sport = :{port}'")
        }
        _ if error.kind() == std::io::ErrorKind::AddrNotAvailable => {
            "; this machine has no such address: ip address".to_owned()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "most fields are there for their errors")]
    struct Example {
        #[serde(default)]
        name: String,
        #[serde(default)]
        port: u16,
        #[serde(default)]
        on: bool,
        #[serde(default)]
        listen: Option<SocketAddr>,
        #[serde(default)]
        trusted: Vec<String>,
        #[serde(default)]
        smtp: Vec<LogSection>,
        #[serde(default)]
        log: LogSection,
    }

    fn parse(text: &str) -> Result<Example, ConfigError> {
        parse_toml(Path::new("x.toml"), text)
    }

    #[test]
    fn an_error_shows_the_right_form_of_its_line() {
        for (text, words) in [
            ("name = n1", "text needs quotes; write name = \"n1\""),
            ("name = x1 # the first", "text needs quotes; write name = \"x1\""),
            ("name = 10.0.0.1", "text needs quotes; write name = \"10.0.0.1\""),
            ("name = 25", "text needs quotes; write name = \"25\""),
            ("port = \"25\"", "write port = 25"),
            ("on = yes", "write on = true"),
            ("on = False", "write on = false"),
            ("on = \"no\"", "write on = false"),
            ("trusted = \"10.0.0.1\"", "write trusted = [\"10.0.0.1\"]"),
            ("listen = \":25\"", "write ADDRESS:PORT, such as listen = \"0.0.0.0:25\""),
            ("listen = \"10.0.0.1\"", "write ADDRESS:PORT: listen = \"10.0.0.1:PORT\""),
            ("listen = \"fd00::1\"", "listen = \"[fd00::1]:PORT\""),
            ("[smtp]\nlevel = \"info\"", "write [[smtp]]"),
            ("[[log]]\nlevel = \"info\"", "write [log]"),
            ("[[log]]\nlevel = \"loud\"", "write [log]"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(words) && error.starts_with("x.toml:1:"), "{text}: {error}");
        }
    }

    #[test]
    fn a_mistake_in_a_repeated_section_is_that_of_its_line() {
        for (line, words) in [("level = \"loud\"", "`loud` is not a log level"), ("level = \"info", "x.toml:2:")] {
            for more in ["", "[[smtp]]\n"] {
                let error = parse(&format!("[[smtp]]\n{line}\n{more}")).unwrap_err().to_string();
                assert!(error.starts_with("x.toml:2:") && error.contains(words), "{error}");
                assert!(!error.contains("repeated"), "{error}");
            }
        }
    }

    #[test]
    fn an_unknown_log_level_is_refused() {
        let level = |text: &str| parse(&format!("[log]\nlevel = \"{text}\"")).map(|parsed| parsed.log.level);
        for (text, read) in [
            ("warning", "warn"),
            ("INFO", "info"),
            ("warn, posthouse_node::front=debug", "warn,posthouse_node::front=debug"),
            ("posthouse_node", "posthouse_node"),
            ("info,hyper,", "info,hyper"),
            ("3", "3"),
        ] {
            assert_eq!(level(text).unwrap(), read);
        }
        for text in ["", ",", "notice", "posthouse_node=loud", "a b=info"] {
            assert!(level(text).is_err(), "{text}");
        }
        assert!(level("notice").unwrap_err().to_string().contains("off, error, warn, info, debug, trace"));
    }

    #[test]
    fn sockets_that_exclude_each_other_are_found() {
        let found = |a: &str, b: &str| same_socket(&[("a", a.parse().unwrap()), ("b", b.parse().unwrap())]).is_some();
        assert!(found("0.0.0.0:25", "10.0.0.1:25") && found("10.0.0.1:25", "10.0.0.1:25"));
        assert!(!found("0.0.0.0:25", "[::]:25") && !found("10.0.0.1:25", "10.0.0.2:25"));
        assert!(!found("127.0.0.1:0", "127.0.0.1:0"));
    }
}
