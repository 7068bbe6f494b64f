//! Warnings about passwords that an administrator chose. Devices with weak ones go on working, so nothing is refused.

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

fn all_same(text: &str) -> bool {
    text.chars().all(|character| text.starts_with(character))
}

#[cfg(test)]
mod tests {
    use super::*;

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
