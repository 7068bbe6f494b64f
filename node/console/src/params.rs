//! The fields of a query or form, and addresses that have some.

use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::StatusCode;

use crate::failure::Failure;

/// Fields beyond this number are ignored. The largest form has about 150.
const FIELDS_MAX: usize = 500;
/// Size of all files of one form.
pub(crate) const FILE_BYTES_MAX: usize = 16 << 20;
/// The hidden field in which a review passes a file on. No node keeps the file, because any node may get the next step.
pub(crate) const CARRIED: &str = "carried";

#[derive(Clone, Default)]
pub(crate) struct Params {
    fields: Vec<(String, String)>,
    files: Vec<Upload>,
}

/// An uploaded file. It exists only in memory.
#[derive(Clone)]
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
        let fields = form_urlencoded::parse(encoded).take(FIELDS_MAX);
        let fields = fields.map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n"))).collect();
        Self { fields, files: Vec::new() }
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
                None => params.fields.push((field, String::from_utf8_lossy(&bytes).replace("\r\n", "\n"))),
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
