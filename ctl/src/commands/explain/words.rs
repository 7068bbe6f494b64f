//! Explains SMTP replies and settings: `explain '550 5.7.54'`, `explain connector.message-rate-limit`.

use posthouse_client::replies::{Explanation, reply};
use posthouse_policy::advice::command;
use serde_json::json;

use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::guesses;

/// Explains a reply, a setting with its help in the command `tree`, or a section of the node file.
pub(crate) fn find(wanted: &str, tree: &clap::Command) -> Option<Explanation> {
    reply(wanted).or_else(|| setting(wanted, tree)).or_else(|| guesses::node_file_section(wanted))
}

/// `connector.NAME`: the help of its flag, in any spelling of the name.
fn setting(wanted: &str, tree: &clap::Command) -> Option<Explanation> {
    let fold = |word: &str| word.replace(['-', '_'], "").to_ascii_lowercase();
    let name = wanted.trim().strip_prefix("connector.")?;
    let set = tree.find_subcommand("connector")?.find_subcommand("set")?;
    let names = |arg: &clap::Arg| {
        let aliases = arg.get_visible_aliases().unwrap_or_default();
        arg.get_long().into_iter().chain(aliases).any(|long| fold(long) == fold(name))
    };
    let arg = set.get_arguments().filter(|arg| arg.get_long().is_some()).find(|arg| names(arg))?;
    let long = arg.get_long()?;
    Some(Explanation {
        what: format!("{} of a receive connector.", long.replace('-', "_")),
        why: arg.get_help()?.to_string(),
        fix: command!("posthousectl connector set NAME").typed([format!("--{long}")]).words("VALUE").to_string(),
    })
}

/// # Errors
/// When standard output cannot be written.
pub(crate) fn print(explanation: &Explanation, console: &Console) -> Result<Exit, Failure> {
    let Explanation { what, why, fix } = explanation;
    if console.out.format.is_json() {
        console.out.json("explain-words", &json!({"what": what, "why": why, "fix": fix}))?;
    } else {
        let mut page = console.out.page();
        page.line(explanation.text().trim_end());
        page.print()?;
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn find(wanted: &str) -> Option<Explanation> {
        super::find(wanted, &crate::cli::command())
    }

    #[test]
    fn a_reply_is_known_as_the_device_shows_it() {
        for wanted in ["550 5.7.54", "5.7.54", "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain"] {
            assert!(find(wanted).unwrap().what.contains("may not relay"), "{wanted}");
        }
        for wanted in ["", "550", "550 5.7.99", "PH-CONN-001", "PH-LOG-001", "451 retry later", "5.7"] {
            assert_eq!(find(wanted), None, "{wanted}");
        }
    }

    #[test]
    fn every_refusal_is_explained() {
        for reply in posthouse_smtp::mail::reply::all() {
            let text = reply.to_string();
            if reply.code.is_positive() {
                continue;
            }
            let found = find(&text).unwrap_or_else(|| panic!("{text} is not explained"));
            assert!(!found.what.contains('\n'), "{text} has one meaning");
        }
        assert!(find("421 4.3.2 Service not active [0A1B]").unwrap().what.contains("accepts no connections"));
        let by_next_hop = "552 5.3.4 Message size exceeds fixed maximum message size of the next hop, 1000 bytes";
        assert!(find(by_next_hop).unwrap().what.contains("smart hosts"));
        assert!(find("421 4.3.2").unwrap().what.contains("\nOr "), "several meanings");
    }

    #[test]
    fn a_setting_is_known_in_any_spelling() {
        for wanted in [
            "connector.message-rate-limit",
            "connector.message_rate_limit",
            "connector.MessageRateLimit",
            "connector.rate",
        ] {
            assert!(find(wanted).unwrap().fix.contains("--message-rate-limit"), "{wanted}");
        }
        assert_eq!(find("connector.nonsense"), None);
    }
}
