//! The fields of a query or form, and addresses that have some.

use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::StatusCode;

use crate::failure::Failure;

/// Fields beyond this number are ignored. The largest form has about 300.
const FIELDS_MAX: usize = 500;
/// Size of all files of one form.
pub(crate) const FILE_BYTES_MAX: usize = 16 << 20;
/// The hidden field in which a review passes a file on. No node keeps the file, because any node may get the next step.
pub(crate) const CARRIED: &str = "carried";

/// Begins the name of the hidden field that has what a control sends if nobody touches it.
pub(crate) const AT_FIRST: &str = "was.";

/// Names the secret field that had a value before the page was loaded again.
pub(crate) const RETYPE: &str = "retype";

/// A field with a password or a key. [`Params`] keeps these apart, so they reach no address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SecretField {
    Password,
    PasswordAgain,
    OfRoute,
    OfMailbox,
    OfHighVolumeEmail,
    AlertUrl,
}

impl SecretField {
    pub(crate) const ALL: [Self; 6] =
        [Self::Password, Self::PasswordAgain, Self::OfRoute, Self::OfMailbox, Self::OfHighVolumeEmail, Self::AlertUrl];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::PasswordAgain => "again",
            Self::OfRoute => "secret",
            Self::OfMailbox => "mailbox.secret",
            Self::OfHighVolumeEmail => "hve.secret",
            Self::AlertUrl => "url_secret",
        }
    }
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Params {
    fields: Vec<(String, String)>,
    secrets: Vec<(SecretField, String)>,
    files: Vec<Upload>,
}

/// An uploaded file. It exists only in memory.
#[derive(Clone, Hash)]
pub(crate) struct Upload {
    /// As the browser sent it.
    pub(crate) name: String,
    pub(crate) bytes: Bytes,
}

impl Upload {
    /// The value of the field [`CARRIED`].
    pub(crate) fn carried(&self) -> String {
        format!("{} {}", BASE64_STANDARD.encode(&self.bytes), self.name)
    }

    fn from_carried(value: &str) -> Option<Self> {
        let (encoded, name) = value.split_once(' ')?;
        Some(Self { name: name.to_owned(), bytes: BASE64_STANDARD.decode(encoded).ok()?.into() })
    }
}

impl Params {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        let mut params = Self::default();
        for (name, value) in form_urlencoded::parse(encoded).take(FIELDS_MAX) {
            params.add(name.into_owned(), &value);
        }
        params
    }

    fn add(&mut self, name: String, value: &str) {
        let value = value.replace("\r\n", "\n");
        match SecretField::ALL.into_iter().find(|secret| secret.name() == name) {
            Some(secret) => self.secrets.push((secret, value)),
            None => self.fields.push((name, value)),
        }
    }

    /// Adds those of `earlier` fields that were not sent again.
    pub(crate) fn complete(&mut self, earlier: &[(String, String)]) {
        let missing = earlier.iter().take(FIELDS_MAX).filter(|(name, _)| self.exact(name).is_none());
        for (name, value) in missing.cloned().collect::<Vec<_>>() {
            self.add(name, &value);
        }
    }

    /// The names of the controls that were sent as they were at first.
    pub(crate) fn untouched(&self) -> Vec<String> {
        let sent = |name: &str| {
            let values = self.iter().filter(|(own, _)| *own == name).map(|(_, value)| value);
            values.collect::<Vec<_>>().join("\n")
        };
        let controls = self.iter().filter_map(|(name, first)| Some((name.strip_prefix(AT_FIRST)?, first)));
        controls.filter(|(name, first)| sent(name) == *first).map(|(name, _)| name.to_owned()).collect()
    }

    pub(crate) fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.fields.retain(|(name, _)| !is_removed(name));
    }

    /// A secret as it was sent. Only [`crate::visit::Visit::typed_secret`] knows whether it came in an address.
    pub(crate) fn secret(&self, field: SecretField) -> Option<&str> {
        self.secrets.iter().find(|(own, _)| *own == field).map(|(_, value)| value.as_str())
    }

    /// Reads `multipart/form-data`.
    pub(crate) async fn parse_upload(body: Bytes, boundary: String) -> Result<Self, Failure> {
        let broken = |cause: &dyn std::fmt::Display| Failure::invalid("the upload cannot be read", cause.to_string());
        let whole = futures_util::stream::iter([Ok::<_, std::convert::Infallible>(body)]);
        let (mut parts, mut params) = (multer::Multipart::new(whole, boundary), Self::default());
        for _ in 0..=FIELDS_MAX {
            let Some(part) = parts.next_field().await.map_err(|error| broken(&error))? else { return Ok(params) };
            let (field, file) = (part.name().unwrap_or_default().to_owned(), part.file_name().map(str::to_owned));
            let bytes = part.bytes().await.map_err(|error| broken(&error))?;
            match file {
                // A browser sends this part if no file was chosen.
                Some(name) if name.is_empty() => {}
                Some(name) => params.files.push(Upload { name, bytes }),
                None if field == CARRIED => {
                    let file = Upload::from_carried(&String::from_utf8_lossy(&bytes));
                    params.files.push(file.ok_or_else(|| broken(&"choose the files again"))?);
                }
                None => params.add(field, &String::from_utf8_lossy(&bytes)),
            }
            if params.files.iter().map(|file| file.bytes.len()).sum::<usize>() > FILE_BYTES_MAX {
                break;
            }
        }
        Err(upload_too_large())
    }

    pub(crate) fn files(&self) -> &[Upload] {
        &self.files
    }

    /// A field as it was sent.
    pub(crate) fn exact(&self, name: &str) -> Option<&str> {
        self.iter().find(|(own, _)| *own == name).map(|(_, value)| value)
    }

    /// The ticked boxes of this name; `None` if the form had no such boxes.
    pub(crate) fn ticked(&self, name: &str) -> Option<Vec<&str>> {
        self.exact(name)?;
        Some(self.iter().filter(|(own, value)| *own == name && !value.is_empty()).map(|(_, value)| value).collect())
    }

    /// Whether the person has ticked or cleared this box; `None` if they have left it as it was.
    pub(crate) fn chosen(&self, name: &str, value: &str) -> Option<bool> {
        let is_ticked = self.ticked(name)?.contains(&value);
        let was_ticked = self.exact(&format!("{AT_FIRST}{name}")).map(|first| first.lines().any(|line| line == value));
        (was_ticked != Some(is_ticked)).then_some(is_ticked)
    }

    /// A field without spaces around it; empty if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.exact(name).unwrap_or_default().trim()
    }

    pub(crate) fn owned(&self, name: &str) -> String {
        self.text(name).to_owned()
    }

    /// A field, or `usual` if it is empty.
    pub(crate) fn or<'a>(&'a self, name: &str, usual: &'a str) -> &'a str {
        Some(self.text(name)).filter(|text| !text.is_empty()).unwrap_or(usual)
    }

    /// A field that must not be empty: for the service, an empty filter means everything.
    pub(crate) fn needed(&self, name: &str) -> Result<String, Failure> {
        match self.text(name) {
            "" => Err(Failure::invalid(format!("the field \"{name}\" is empty"), "this cannot be done without it")),
            text => Ok(text.to_owned()),
        }
    }

    /// A number or an address; `None` if the field is empty.
    pub(crate) fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty());
        text.map(|text| {
            text.parse().map_err(|_| Failure::invalid(format!("the {name} is not valid"), format!("it is \"{text}\"")))
        })
        .transpose()
    }

    /// A time such as `7d` or `2026-12-21`, in unix milliseconds; `None` if the field is empty.
    pub(crate) fn past_ms(&self, name: &str) -> Result<Option<i64>, Failure> {
        let time = Some(self.text(name)).filter(|text| !text.is_empty()).map(posthouse_client::parse::past).transpose();
        Ok(time.map_err(|cause| Failure::invalid("the time is not valid", cause))?.map(jiff::Timestamp::as_millisecond))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The address `path` with these fields, of which `changed` replace those with their names.
    pub(crate) fn with(&self, path: &str, changed: &[(&str, &str)]) -> String {
        let kept = self.iter().filter(|(name, _)| !changed.iter().any(|(other, _)| other == name));
        url(path, &kept.chain(changed.iter().copied()).collect::<Vec<_>>())
    }
}

/// An address of the console. Empty fields are left out.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

pub(crate) fn upload_too_large() -> Failure {
    let cause = format!("the limit is {} MB in {FIELDS_MAX} files and fields", FILE_BYTES_MAX >> 20);
    Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "the upload is too large", cause)
}
