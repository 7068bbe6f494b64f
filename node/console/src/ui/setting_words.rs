//! The labels and hints of settings. The tables of settings are written for the command line.

use std::sync::LazyLock;

use posthouse_policy::setting::Setting;
use posthouse_policy::state::ObjectKind;

use super::text::capital;

/// What a page says instead of these words of a help text.
const PHRASES: [(&str, &str); 12] = [
    ("`", ""),
    ("'*'", "*"),
    ("on or off: ", ""),
    ("; repeat it for several", "; there may be several"),
    ("; --tls-ca-file", ""),
    ("; --oidc-ca-file", ""),
    ("status --setup", "the setup"),
    ("to read them: log session --route", "posthousectl shows them"),
    ("route set ", "the route's "),
    ("--accept-risk", "an override"),
    ("--password-file", "a password that posthousectl sets"),
    ("comes with --oidc-secret-file", "is set by posthousectl"),
];

/// Each flag with the label of its field.
static FLAGS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let settings = ObjectKind::ALL.iter().flat_map(|kind| kind.settings());
    settings.map(|setting| (format!("--{}", setting.long_flag()), format!("“{}”", title(setting)))).collect()
});

/// `Max message size`.
pub(crate) fn title(setting: &Setting) -> String {
    label(setting.key())
}

/// A name or a choice of a setting in words.
pub(crate) fn label(name: &str) -> String {
    let words = name.split('_').map(|word| match word {
        "tls" | "ip" | "fqdn" | "dsn" | "smtp" | "ehlo" | "helo" | "mime" | "utf8" | "dane" | "dhcp" | "url"
        | "https" | "oidc" | "id" | "ca" | "mx" | "json" | "ldap" | "scram" | "sha" => word.to_uppercase(),
        "ad" => "Active Directory".to_owned(),
        "oauth" => "OAuth".to_owned(),
        "mib" => "(MiB)".to_owned(),
        "secs" => "(seconds)".to_owned(),
        "hours" | "days" => format!("({word})"),
        word => word.to_owned(),
    });
    capital(&words.collect::<Vec<_>>().join(" "))
}

/// A help text that names fields instead of flags.
pub(crate) fn hint(help: &str) -> String {
    let help = PHRASES.iter().fold(help.to_owned(), |help, (typed, shown)| help.replace(typed, shown));
    let words = help.split(' ').map(|word| {
        let flag = word.trim_end_matches([',', ':', ';']);
        let found = FLAGS.iter().find(|(own, _)| own == flag);
        found.map_or_else(|| word.to_owned(), |(_, field)| word.replace(flag, field))
    });
    capital(&words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use posthouse_policy::setting::Reach;

    use super::*;

    #[test]
    fn no_hint_names_a_flag() {
        let settings = ObjectKind::ALL.iter().flat_map(|kind| kind.settings());
        let hints = settings.filter(|setting| setting.reach == Reach::Everywhere).map(|setting| hint(setting.help));
        assert_eq!(hints.filter(|hint| hint.contains("--") || hint.contains('`')).collect::<Vec<_>>(), [""; 0]);
        assert_eq!(hint("needs --group, or --leniencies"), "Needs “Group”, or “Leniencies”");
    }
}
