//! The fields of a query or form, and addresses that have some.

use std::str::FromStr;

use crate::failure::Failure;

/// Fields beyond this number are ignored. The largest form has about seventy.
const FIELDS_MAX: usize = 500;

#[derive(Clone, Debug, Default)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        let fields = form_urlencoded::parse(encoded).take(FIELDS_MAX);
        Self(fields.map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n"))).collect())
    }

    /// A field as it was sent.
    pub(crate) fn exact(&self, name: &str) -> Option<&str> {
        self.iter().find(|(own, _)| *own == name).map(|(_, value)| value)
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

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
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
