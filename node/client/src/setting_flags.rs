//! The settings of connectors, routes and credentials as people write them. Their tables give the flags, and a flag and
//! a key in a file call the same parser, that of the row's kind.

use std::marker::PhantomData;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use posthouse_policy::setting::{Group, Kind, Reach, Record, Setting};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::InputError;
use crate::setting_values::{is_list, read};

/// The settings of an `R` that flags or keys name, in the form of the admin API.
#[derive(Clone, Debug, Default)]
pub struct Given<R> {
    values: Map<String, Value>,
    record: PhantomData<R>,
}

impl<R: Record> Given<R> {
    /// Whether the setting with this name in the API was given.
    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Reads one value of a key. A list may get several.
    ///
    /// # Errors
    /// When there is no such key, the value is not valid, or the setting already has its one value.
    pub fn add(&mut self, key: &str, text: &str) -> Result<(), InputError> {
        let Some(setting) = R::settings().find(|setting| is_key(setting, key)) else {
            return Err(InputError::usage(format!("unknown key {key}"), "no setting has that name", ""));
        };
        if self.has(setting.name) && !is_list(setting) {
            return Err(InputError::usage(
                format!("{} is given more than once", setting.key()),
                "",
                "delete one value",
            ));
        }
        self.put(setting, read(setting, text).map_err(|cause| invalid(key, text, cause))?);
        Ok(())
    }

    /// Takes the settings of `other` that were not given here.
    pub fn complete(&mut self, other: &Self) {
        for (name, value) in &other.values {
            self.values.entry(name).or_insert_with(|| value.clone());
        }
    }

    fn put(&mut self, setting: &Setting, value: Value) {
        let mut value = match (self.values.remove(setting.name), value) {
            (Some(Value::Array(earlier)), Value::Array(more)) => [earlier, more].concat().into(),
            (_, value) => value,
        };
        if let (Kind::Bindings, Value::Array(bindings)) = (setting.kind, &mut value) {
            bindings.dedup();
        }
        self.values.insert(setting.name.to_owned(), value);
    }

    /// As [`Self::message`], for the object with this name.
    ///
    /// # Errors
    /// As there.
    pub fn named<M: DeserializeOwned>(mut self, name: &str) -> Result<M, InputError> {
        self.values.insert("name".to_owned(), name.into());
        self.message()
    }

    /// The message of the admin API that has only these settings.
    ///
    /// # Errors
    /// When a number is too large for its field.
    pub fn message<M: DeserializeOwned>(&self) -> Result<M, InputError> {
        serde_json::from_value(self.values.clone().into())
            .map_err(|error| InputError::usage("a value is not valid", error.to_string(), "correct the value"))
    }
}

impl<R: Record> Args for Given<R> {
    fn augment_args(command: Command) -> Command {
        let mut settings: Vec<&Setting> = flags::<R>().collect();
        settings.sort_by_key(|setting| setting.group);
        command.args(settings.into_iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<R: Record> FromArgMatches for Given<R> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut given = Self::default();
        given.update_from_arg_matches(matches).map(|()| given)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in flags::<R>() {
            for value in matches.get_many::<Value>(setting.name).into_iter().flatten() {
                self.put(setting, value.clone());
            }
        }
        Ok(())
    }
}

fn flags<R: Record>() -> impl Iterator<Item = &'static Setting> {
    R::settings().filter(|setting| setting.reach == Reach::Everywhere)
}

fn flag(setting: &'static Setting) -> Arg {
    let key = setting.flag.map(|_| setting.key().replace('_', "-"));
    let arg = Arg::new(setting.name)
        .long(setting.long_flag())
        .visible_aliases(setting.short_name)
        .aliases(key)
        .aliases(setting.aliases)
        .value_name(value_name(setting))
        .help_heading((setting.group != Group::General).then(|| setting.group.title()))
        .action(if is_list(setting) { ArgAction::Append } else { ArgAction::Set });
    let arg = if setting.is_alone { arg.num_args(0..=1).default_missing_value("true") } else { arg };
    if let Kind::Choice(meanings) = setting.kind {
        let values =
            setting.choices.iter().zip(meanings).map(|(word, meaning)| PossibleValue::new(*word).help(*meaning));
        let parser = PossibleValuesParser::new(values).try_map(move |word| read(setting, &word));
        return arg.help(setting.help).value_parser(parser);
    }
    let help = match setting.choices {
        [] => setting.help.to_owned(),
        choices => format!("{}: {}", setting.help, choices.join(", ")),
    };
    arg.help(help).value_parser(move |text: &str| read(setting, text))
}

/// What help pages call the value.
pub fn value_name(setting: &Setting) -> &'static str {
    setting.value_name.unwrap_or(match setting.kind {
        Kind::Switch | Kind::OptionalSwitch => "BOOL",
        Kind::Number | Kind::Limit | Kind::Rate => "N",
        Kind::Size => "SIZE",
        Kind::Seconds | Kind::Milliseconds | Kind::Expiry => "TIME",
        Kind::Date => "DATE",
        Kind::Text => "TEXT",
        Kind::Address => "ADDRESS",
        Kind::Pem => "PEM",
        Kind::Word | Kind::Choice(_) | Kind::List => "WORD",
        Kind::Patterns => "PATTERN",
        Kind::Bindings => "BINDING",
    })
}

/// Whether a file may call a setting so: by its key, or by any name of its flag.
pub fn is_key(setting: &Setting, key: &str) -> bool {
    setting.reach != Reach::Shown && keys(setting).any(|name| name.replace('-', "_") == key.replace('-', "_"))
}

/// The key of a setting, and then the names of its flag.
pub fn keys(setting: &Setting) -> impl Iterator<Item = &'static str> {
    std::iter::once(setting.key()).chain(setting.flag).chain(setting.short_name).chain(setting.aliases.iter().copied())
}

/// The error of a key whose value cannot be read.
pub fn invalid(key: &str, text: &str, cause: String) -> InputError {
    InputError::usage(format!("'{text}' is not valid for {key}"), cause, "correct the value")
}
