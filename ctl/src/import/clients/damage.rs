//! Why a line of a log cannot be read.

use posthouse_runtime::text_lines::TEXT_LINE_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error("it is longer than {TEXT_LINE_BYTES_MAX} bytes")]
    TooLong,
    #[error("it has NUL bytes, as if files with different encodings were joined")]
    Binary,
    #[error("it has {found} fields, and the line #Fields names {named}")]
    Fields { found: usize, named: usize },
    #[error("a quote is not closed")]
    Quote,
    #[error("\"{0}\" is not a time such as 2026-12-21T08:00:00Z")]
    Time(String),
    #[error(
        "\"{0}\" is not a time of syslog, such as Dec 21 08:00:00 or 2026-12-21 08:00:00; from the journal, use journalctl -o short-iso"
    )]
    SyslogTime(String),
    #[error("\"{0}\" is not an IP address")]
    Address(String),
    #[error("\"{0}\" is not a size in bytes")]
    Size(String),
    #[error("it names a client, and is not like Dec 21 08:00:00 HOST postfix/smtpd[812]: TEXT")]
    Form,
    #[error("the file ends in the middle of it")]
    Unfinished,
}
