//! Real shells, which tell how they split a printed command. Unit tests of other crates compile this file in.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "each crate that includes this file uses a part")]

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::needs::{Need, skip, tools};

/// Stands for each program of a printed command, and records its words.
const RECORDER: &str = r#"#!/bin/sh
{ printf '%s\037' "${0##*/}" "$@"; printf '\036'; } >>"$WORDS"
"#;
const PROGRAMS: [&str; 5] = ["posthousectl", "sudo", "openssl", "systemctl", "timedatectl"];
/// Both run each line by itself, so that an open quote does not hide the next line.
const IN_BASH: &str = r#"PATH=$RECORDERS; mapfile -d $'\036' -t lines <"$LINES_FILE"
for line in "${lines[@]}"; do eval "$line"; done"#;
const IN_POWERSHELL: &str = "$env:PATH = $env:RECORDERS
foreach ($line in [IO.File]::ReadAllText($env:LINES_FILE).Split([char]30)) { Invoke-Expression $line }";

/// PowerShell, which needs only its script. No distribution has a package of it.
pub fn powershell() -> Option<Command> {
    let places = ["pwsh".into(), tools().join("powershell/bin/pwsh")];
    let mut shell = Command::new(places.into_iter().find(|path| path.missing().is_none())?);
    shell.env("DOTNET_ROOT", tools().join("powershell/lib/dotnet"));
    shell.env("POWERSHELL_TELEMETRY_OPTOUT", "1").env("POWERSHELL_UPDATECHECK", "Off");
    shell.args(["-NoProfile", "-Command"]);
    Some(shell)
}

/// The words of each line. Panics unless bash and PowerShell find the same words, and run nothing else.
pub fn split(lines: &[String]) -> Vec<Vec<String>> {
    let words = split_by(Command::new("bash").args(["-c", IN_BASH]), lines);
    match powershell() {
        Some(mut shell) => {
            let others = split_by(shell.arg(IN_POWERSHELL), lines);
            for ((line, of_bash), of_powershell) in lines.iter().zip(&words).zip(&others) {
                assert_eq!(of_bash, of_powershell, "bash and PowerShell differ about: {line}");
            }
        }
        None => skip("the half with PowerShell needs pwsh, or micromamba to install it"),
    }
    words
}

fn split_by(shell: &mut Command, lines: &[String]) -> Vec<Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let [recorders, work, input, output] = ["bin", "work", "lines", "words"].map(|name| dir.path().join(name));
    std::fs::create_dir(&recorders).unwrap();
    std::fs::create_dir(&work).unwrap();
    for program in PROGRAMS.map(|name| recorders.join(name)) {
        std::fs::write(&program, RECORDER).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    }
    // A pattern without quotes would match it.
    std::fs::write(work.join("a"), "").unwrap();
    std::fs::write(&input, lines.join("\u{1e}")).unwrap();
    let shell = shell.env("RECORDERS", recorders).env("LINES_FILE", input).env("WORDS", &output).current_dir(&work);
    let ran = shell.env("LC_ALL", "C.UTF-8").output().unwrap();
    let said = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    let name = shell.get_program().display();
    assert!(ran.status.success() && said.is_empty(), "{name} has run something else: {said}");
    assert_eq!(std::fs::read_dir(work).unwrap().count(), 1, "{name} has made a file");
    let recorded = std::fs::read_to_string(output).unwrap();
    let words = |command: &str| command.split_terminator('\u{1f}').map(str::to_owned).collect();
    let commands: Vec<Vec<String>> = recorded.split_terminator('\u{1e}').map(words).collect();
    assert_eq!(commands.len(), lines.len(), "{name} has not run one program for each line");
    commands
}

/// Pieces of texts that mean something to a shell. `roll` chooses a number below its argument.
pub fn hostile_text(mut roll: impl FnMut(usize) -> usize) -> String {
    const PIECES: [&str; 52] = [
        "a",
        "1",
        "e3",
        "0x1",
        "kb",
        "ü",
        " ",
        "   ",
        "'",
        "\"",
        "\\",
        "`",
        "$",
        "$(ni b)",
        "${a}",
        ";",
        ";ni b;",
        ";>b;",
        "&",
        "|",
        "#",
        "<",
        ">",
        "(",
        ")",
        "{",
        "}",
        "[a]",
        "*",
        "?",
        "~",
        "!",
        "@",
        ",",
        ".",
        ":",
        "=",
        "%",
        "+",
        "/",
        "-",
        "--",
        "--%",
        " --sender ",
        "‘",
        "’",
        "“",
        "–",
        "\n",
        "\t",
        "\u{a0}",
        "\u{202e}",
    ];
    (0..=roll(5)).map(|_| PIECES[roll(PIECES.len())]).collect()
}
