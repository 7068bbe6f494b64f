//! Judges passwords that a person chose. A device with a weak password must go on working, so it gets only a warning.
//! A weak password for the console is refused.

/// Of a password for the console, as of the passphrase of a backup.
pub const CONSOLE_CHARACTERS_MIN: usize = 12;
/// A password for the console needs so many parts that must each be guessed.
const GUESSED_PARTS_MIN: usize = 8;
/// From this length on, a part that a known text has counts as one guess.
const KNOWN_CHARACTERS_MIN: usize = 4;
/// Rows of keyboards, and what people count up.
const SEQUENCES: [&str; 6] = [
    "abcdefghijklmnopqrstuvwxyz",
    "01234567890123456789",
    "qwertyuiopasdfghjklzxcvbnm",
    "qwertzuiopasdfghjklyxcvbnm",
    "azertyuiopqsdfghjklmwxcvbn",
    "1qaz2wsx3edc4rfv",
];

/// Shorter passwords are guessed.
const CHARACTERS_MIN: usize = 8;

/// Passwords that are tried first: those of published lists, and what devices are delivered with.
const COMMON: [&str; 48] = [
    "00000000",
    "11111111",
    "12341234",
    "12345678",
    "123456789",
    "1234567890",
    "1q2w3e4r",
    "1qaz2wsx",
    "abc12345",
    "abcd1234",
    "access14",
    "admin123",
    "admin1234",
    "administrator",
    "baseball",
    "changeme",
    "computer",
    "copier123",
    "corporate",
    "default1",
    "dragon123",
    "football",
    "iloveyou",
    "initpass",
    "letmein1",
    "michelle",
    "multifunction",
    "password",
    "password1",
    "password12",
    "password123",
    "passw0rd",
    "passwort",
    "passwort1",
    "printer1",
    "printer123",
    "qwerty12",
    "qwerty123",
    "qwertyui",
    "qwertz123",
    "scanner1",
    "scanner123",
    "starwars",
    "sunshine",
    "superman",
    "trustno1",
    "welcome1",
    "welcome123",
];

/// What is risky or will not work about a password for `user`.
pub fn warnings(user: &str, password: &str) -> Vec<String> {
    let (folded, own) = (password.to_lowercase(), user.to_lowercase());
    let mut warnings = Vec::new();
    let characters = password.chars().count();
    let is_own = folded == own || own.split(['@', '.']).any(|part| part == folded);
    let weakness = if is_own {
        Some("is the user name".to_owned())
    } else if characters < CHARACTERS_MIN {
        Some(format!("has only {characters} characters"))
    } else if COMMON.contains(&folded.as_str()) || all_same(&folded) {
        Some("is one of those that are tried first".to_owned())
    } else {
        None
    };
    if let Some(weakness) = weakness {
        let fix = "limit the login with --source-ranges, or use --generate";
        warnings.push(format!("the password {weakness}, and everyone who can connect may guess it: {fix}"));
    }
    if let Some(other) = password.chars().find(|character| !character.is_ascii()) {
        warnings.push(format!("the password has \"{other}\", which some devices encode in another way: use ASCII"));
    }
    if password != password.trim() {
        warnings.push("the password begins or ends with a space, which many forms remove".to_owned());
    }
    warnings
}

/// Why `user` cannot have this password for the console, if it is so.
pub fn refusal_for_console(user: &str, password: &str) -> Option<String> {
    if password.chars().count() < CONSOLE_CHARACTERS_MIN {
        return Some(format!("it has fewer than {CONSOLE_CHARACTERS_MIN} characters"));
    }
    let cause = "it is mostly your name, a common password, a row of keys or a repetition, which are guessed first";
    is_guessed_early(&user.to_lowercase(), &password.to_lowercase()).then(|| cause.to_owned())
}

/// Splits a password into single characters, and into parts that a known text or its own beginning has.
fn is_guessed_early(user: &str, password: &str) -> bool {
    let reversed = SEQUENCES.map(|sequence| sequence.chars().rev().collect::<String>());
    let known = [&COMMON[..], &SEQUENCES, &reversed.each_ref().map(String::as_str), &[user, "posthouse"]].concat();
    let mut rest = password;
    for _ in 1..GUESSED_PARTS_MIN {
        let earlier = &password[..password.len() - rest.len()];
        let beginnings = rest.char_indices().map(|(at, last)| &rest[..at + last.len_utf8()]);
        let is_known = |part: &&str| earlier.contains(part) || known.iter().any(|text| text.contains(part));
        let length = match beginnings.take_while(is_known).last() {
            Some(part) if part.chars().count() >= KNOWN_CHARACTERS_MIN => part.len(),
            _ => rest.chars().next().map_or(0, char::len_utf8),
        };
        rest = &rest[length..];
    }
    rest.is_empty()
}

fn all_same(text: &str) -> bool {
    text.chars().all(|character| text.starts_with(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_refuses_what_is_guessed_first() {
        let is_refused = |password| refusal_for_console("Anna.Berg@corp.example", password).is_some();
        for weak in [
            "kZ7#pq2Lw9x",
            "aaaaaaaaaaaa",
            "ääääääääääääääää",
            "abababababab",
            "123456789012",
            "ZYXWVUTSRQPO",
            "Password1234!",
            "qwertz123456",
            "anna.berg2027",
            "PosthouseAdmin1!",
        ] {
            assert!(is_refused(weak), "{weak}");
        }
        for good in ["kZ7#pq2Lw9xT", "correct horse battery", "anna has a long password", "größe-tür-日本語-42"] {
            assert!(!is_refused(good), "{good}");
        }
    }

    #[test]
    fn weak_passwords_are_named() {
        for (password, words) in [
            ("1", "only 1 characters"),
            ("scanner", "is the user name"),
            ("Scanner@corp.example", "is the user name"),
            ("PassWord123", "tried first"),
            ("zzzzzzzzzz", "tried first"),
            ("Größe12€ab", "\"ö\""),
            ("correct horse ", "begins or ends with a space"),
        ] {
            let found = warnings("scanner@corp.example", password);
            assert!(found.len() == 1 && found[0].contains(words), "{password}: {found:?}");
        }
        assert_eq!(warnings("scanner@corp.example", "correct horse battery"), [""; 0]);
    }
}
