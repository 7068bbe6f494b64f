//! Finds an object by its name, or suggests the nearest name.

use posthouse_policy::advice::command;

use crate::error::{Exit, Failure, nearest};

/// The name of a kind of object, and its "not found" error.
#[derive(Clone, Copy)]
pub(crate) struct Noun {
    /// `connector`.
    pub(crate) name: &'static str,
    /// The error code of an object that does not exist.
    pub(crate) missing: &'static str,
    /// The command that lists them.
    pub(crate) list: &'static str,
}

impl Noun {
    /// The object with this name, or "not found" with the nearest name.
    pub(crate) fn find<T>(self, items: Vec<T>, wanted: &str, name_of: impl Fn(&T) -> &str) -> Result<T, Failure> {
        match items.iter().position(|item| name_of(item) == wanted) {
            Some(index) => items.into_iter().nth(index).ok_or_else(|| self.not_found(wanted, None)),
            None => Err(self.not_found(wanted, nearest(wanted, items.iter().map(name_of)))),
        }
    }

    fn not_found(self, wanted: &str, near: Option<&str>) -> Failure {
        let Self { name, missing, list } = self;
        let message = format!("{name} \"{wanted}\" not found");
        let cause = format!("the cluster has no {name} with this name");
        Failure::new(Exit::NotFound, missing, message, cause, command!("posthousectl").words(list).to_string())
            .with_suggestion(near)
    }
}

/// Adds the nearest of `names` to a "not found" error of this `noun`; other errors stay as they are.
pub(crate) async fn suggest<N: AsRef<str>>(
    noun: Noun,
    failure: Failure,
    wanted: &str,
    names: impl Future<Output = Result<Vec<N>, Failure>>,
) -> Failure {
    if failure.code() != noun.missing {
        return failure;
    }
    match names.await {
        Ok(names) => failure.with_suggestion(nearest(wanted, names.iter().map(AsRef::as_ref))),
        Err(_) => failure,
    }
}
