//! The options that describe a login and its password, and the request that follows from them.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use posthouse_client::parse;
use posthouse_client::setting_flags::Given;
use posthouse_policy::credential::Credential as StoredCredential;
use posthouse_proto::v1::{Credential, PutCredentialRequest, StringList};

use crate::commands::shared::sheet::SheetFlags;
use crate::error::{Exit, Failure, code};
use crate::mutation::WriteFlags;
use crate::secret_files::password_file::{password_in, password_of_stdin};

/// The source of a password.
#[derive(Debug, Default, Args)]
#[group(multiple = false)]
pub(crate) struct PasswordFlags {
    /// Let the cluster make a password and print it once
    #[arg(long)]
    pub(super) generate: bool,
    /// Read the password from the first line of standard input
    #[arg(long)]
    pub(super) password_stdin: bool,
    /// Read the password from the first line of a file
    #[arg(long, value_name = "FILE")]
    pub(super) password_file: Option<PathBuf>,
}

/// How a password is made and stored.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SecretFlags {
    /// Length of the generated password, 8 to 64 [default: enough for 80 bits]
    #[arg(long, value_name = "N", requires = "generate")]
    length: Option<u32>,
    /// Characters of the generated password: readable, letters, digits, mixed or hex [default: readable]
    #[arg(long, value_name = "WORD", requires = "generate")]
    alphabet: Option<String>,
    /// Also store SCRAM-SHA-256 keys, which needs the password; --scram=no deletes them
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          value_parser = parse::boolean)]
    pub(super) scram: Option<bool>,
}

/// Settings of a login.
#[derive(Debug, Default, Args)]
pub(crate) struct CredentialFlags {
    #[command(flatten)]
    pub(crate) settings: Given<StoredCredential>,
    /// Allow every sender address in the domain of the user name
    #[arg(long, conflicts_with = "senders")]
    pub(crate) own_domain: bool,
    /// Allow a --group such as Domain Users, which nearly every account is in; needs --reason
    #[arg(long, requires = "group")]
    pub(crate) accept_risk: bool,
}

/// Options of `credential create`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl credential create scanner@corp.example --own-domain --generate
  posthousectl credential create erp --sender erp@corp.example --password-file secret
  posthousectl credential create fax --sender fax@corp.example --generate --alphabet digits --length 12
  posthousectl credential create gateway --sender '*' --source-ranges 10.30.4.11 --generate
  posthousectl credential create printers --directory corp --group SMTP-Relay --own-addresses
  posthousectl credential create --from-file printers.csv --generate --out passwords.csv")]
pub(crate) struct CreateArgs {
    #[arg(required_unless_present = "from_file")]
    pub(super) user: Option<String>,
    /// Create all logins of a CSV file, or none, and print their passwords as CSV. Its columns are user, password, and
    /// options such as sender and note; the command line fills empty cells
    #[arg(long, value_name = "FILE", conflicts_with_all = ["user", "password_stdin", "password_file", "if_revision"])]
    pub(super) from_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) sheet: SheetFlags,
    /// With --from-file: write the passwords to this new file, which only you can read
    #[arg(long, value_name = "FILE", conflicts_with = "user")]
    pub(super) out: Option<PathBuf>,
    /// With --from-file: leave logins that exist as they are
    #[arg(long, conflicts_with = "user")]
    pub(super) skip_existing: bool,
    #[command(flatten)]
    pub(super) settings: CredentialFlags,
    #[command(flatten)]
    pub(super) password: PasswordFlags,
    #[command(flatten)]
    pub(super) secret: SecretFlags,
    #[command(flatten)]
    pub(super) write: WriteFlags,
}

impl CreateArgs {
    /// The new login.
    ///
    /// # Errors
    /// When it may not send as anything.
    pub(crate) fn credential(&self) -> Result<Credential, Failure> {
        self.settings.new_credential(self.user.as_deref().unwrap_or_default())
    }
}

impl CredentialFlags {
    pub(super) fn new_credential(&self, user: &str) -> Result<Credential, Failure> {
        let credential = self.credential(user)?;
        if !credential.own_addresses() && credential.senders.as_ref().is_none_or(|list| list.values.is_empty()) {
            return Err(Failure::usage(
                "no sender address is allowed",
                "a login needs the addresses that it may send as",
                "name the allowed sender addresses with --sender; '*' allows any",
            ));
        }
        Ok(credential)
    }
}

pub(super) fn request(
    credential: Credential,
    password: Password,
    secret: &SecretFlags,
    write: &WriteFlags,
) -> PutCredentialRequest {
    PutCredentialRequest {
        credential: Some(credential),
        generate: password == Password::Generated,
        password: match password {
            Password::Given(text) => Some(text),
            Password::Kept | Password::Generated => None,
        },
        options: Some(write.options(false)),
        generate_length: secret.length.unwrap_or_default(),
        generate_alphabet: secret.alphabet.clone().unwrap_or_default(),
        scram: secret.scram,
        ..PutCredentialRequest::default()
    }
}

/// What a change does with the password.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Password {
    Kept,
    Given(String),
    Generated,
}

impl PasswordFlags {
    /// Reads the password from its source. Without one, prompts on a terminal if a password is `needed`.
    pub(super) fn read(&self, needed: bool) -> Result<Password, Failure> {
        self.read_with(needed, prompt)
    }

    /// Like [`Self::read`], but a prompt asks only once, because a wrong password does no harm here.
    pub(super) fn read_once(&self) -> Result<Password, Failure> {
        self.read_with(true, || rpassword::prompt_password("Password: "))
    }

    fn read_with(&self, needed: bool, prompt: impl FnOnce() -> io::Result<String>) -> Result<Password, Failure> {
        let unreadable = |what: String, error: &io::Error| {
            Failure::new(
                Exit::Invalid,
                code::FILE,
                what,
                error.to_string(),
                "correct it, or let the cluster make a password: --generate",
            )
        };
        if self.generate {
            return Ok(Password::Generated);
        }
        let text = if self.password_stdin {
            password_of_stdin()
                .map_err(|error| unreadable("the password cannot be read from standard input".to_owned(), &error))?
        } else if let Some(path) = &self.password_file {
            password_in(path).map_err(|error| unreadable(format!("{} cannot be read", path.display()), &error))?
        } else if !needed {
            return Ok(Password::Kept);
        } else if io::stdin().is_terminal() {
            prompt().map_err(|error| unreadable("the password cannot be read".to_owned(), &error))?
        } else {
            return Err(Failure::usage(
                "a password is needed",
                "none was given, and there is no terminal to ask for it",
                "add --generate, --password-stdin or --password-file FILE",
            ));
        };
        if text.is_empty() {
            return Err(Failure::usage(
                "the password is empty",
                "anyone could log in",
                "let the cluster make one: --generate",
            ));
        }
        Ok(Password::Given(text))
    }
}

fn prompt() -> io::Result<String> {
    let first = rpassword::prompt_password("Password: ")?;
    if rpassword::prompt_password("Again: ")? == first {
        Ok(first)
    } else {
        Err(io::Error::other("the two are not the same"))
    }
}

impl CredentialFlags {
    /// The settings that the flags name.
    ///
    /// # Errors
    /// When `--own-domain` is given for a user name without a domain.
    pub(crate) fn credential(&self, user: &str) -> Result<Credential, Failure> {
        let mut credential = Credential { user: user.to_owned(), ..self.settings.message()? };
        if self.own_domain {
            credential.senders = Some(own_domain(user)?);
        }
        Ok(credential)
    }
}

fn own_domain(user: &str) -> Result<StringList, Failure> {
    match user.rsplit_once('@') {
        Some((_, domain)) if !domain.is_empty() => Ok(StringList { values: vec![format!("@{domain}")] }),
        _ => Err(Failure::usage(
            format!("the user name \"{user}\" has no domain"),
            "--own-domain needs a user name such as scanner@corp.example",
            "name the allowed sender addresses with --sender; '*' allows any",
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_own_domain_comes_from_the_user_name() {
        assert_eq!(own_domain("scanner@corp.example").unwrap().values, ["@corp.example"]);
        for user in ["scanner", "scanner@"] {
            assert_eq!(own_domain(user).unwrap_err().exit_code(), 2, "{user}");
        }
    }
}
