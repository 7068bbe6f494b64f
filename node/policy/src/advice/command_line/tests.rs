use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::shells::{hostile_text, split};

#[test]
fn ordinary_values_are_printed() {
    for (value, printed) in [
        ("scan@corp.example", "scan@corp.example"),
        ("10.20.31.7,2001:db8::/64", "10.20.31.7,2001:db8::/64"),
        ("", "''"),
        ("*", "'*'"),
        ("@corp.example", "'@corp.example'"),
        ("Büro 4 (Nord)", "'Büro 4 (Nord)'"),
        (r"CORP\scan$", r"'CORP\scan$'"),
        (r"CORP\o'neil", r#""CORP\o'neil""#),
    ] {
        let command = command!("posthousectl credential show", value);
        assert_eq!((command.to_string(), command.gap()), (format!("posthousectl credential show {printed}"), None));
    }
}

#[test]
fn a_value_never_becomes_an_option() {
    let value = "--all";
    let command = command!("posthousectl queue delete", value, "--sender", value, value);
    assert_eq!(command.to_string(), "posthousectl queue delete VALUE_LEFT_OUT --sender=--all VALUE_LEFT_OUT");
    assert!(command.gap().is_some());
    let note = command!("--note", format!("-3rd \"floor\"{value}"));
    assert_eq!((note.to_string().as_str(), note.gap().is_some()), ("--note=VALUE_LEFT_OUT", true));
}

#[test]
fn the_values_of_an_option_are_taken_out_whole() {
    let (rest, values) = (command!("posthousectl credential set erp"), ["a --sender b", "--sender", "--sender=c", ""]);
    assert_eq!(rest.clone().option("--sender", values).without("--sender"), (rest, values.map(str::to_owned).into()));
}

#[test]
fn bash_and_powershell_read_the_same_words() {
    let mut random = StdRng::seed_from_u64(1);
    let mut text = || hostile_text(|sides| random.random_range(0..sides));
    let commands: Vec<CommandLine> =
        (0..200).map(|_| (0..10).fold(command!("posthousectl"), |line, _| line.typed([text()]))).collect();
    let lines: Vec<String> = commands.iter().map(ToString::to_string).collect();
    let mut printed = 0;
    for ((command, line), words) in commands.iter().zip(&lines).zip(split(&lines)) {
        assert_eq!(words.len(), command.arguments().len(), "{line}");
        for (word, meant) in words.iter().zip(command.arguments()).skip(1).filter(|(word, _)| !word.ends_with(LEFT_OUT))
        {
            assert_eq!(word, meant, "{line}");
            printed += 1;
        }
    }
    assert!(printed > 1_000, "only {printed} of 2,000 values were printed");
}
