//! Why the setup stops: each obstacle with its cause and its fix.

use std::fmt;
use std::path::Path;

use posthouse_admin::carried;
use tonic::Status;

pub(super) type Result<T> = std::result::Result<T, SetupError>;

/// The checks report all that they find, so that one more run is enough.
#[derive(Debug, Default)]
pub(crate) struct SetupError(pub(super) Vec<Obstacle>);

#[derive(Debug)]
pub(super) struct Obstacle {
    what: String,
    cause: String,
    fix: String,
}

impl Obstacle {
    pub(super) fn new(what: impl ToString, cause: impl ToString, fix: impl ToString) -> Self {
        Self { what: what.to_string(), cause: cause.to_string(), fix: fix.to_string() }
    }

    pub(super) fn of_file(path: &Path, cause: impl ToString) -> Self {
        Self::new(format!("{} cannot be used", path.display()), cause, "check this file, and that its disk has room")
    }
}

impl SetupError {
    /// Notes the obstacles of a check, or returns its value.
    pub(super) fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.0.extend(error.0)).ok()
    }

    pub(super) fn into_result(self) -> Result<()> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }
}

impl From<Obstacle> for SetupError {
    fn from(obstacle: Obstacle) -> Self {
        Self(vec![obstacle])
    }
}

impl From<Status> for SetupError {
    fn from(status: Status) -> Self {
        match carried(&status) {
            Some(problem) => {
                Obstacle::new(format!("{}  {}", problem.code, problem.message), problem.cause, problem.fix).into()
            }
            None => Obstacle::new("the node does not answer", status.message(), "sudo journalctl -e -u posthouse-node")
                .into(),
        }
    }
}

impl fmt::Display for SetupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let blocks = self.0.iter().map(|Obstacle { what, cause, fix }| {
            let [cause, fix] = [cause, fix].map(|text| text.trim().replace('\n', "\n       "));
            format!("error  {what}\nWhy    {cause}\nFix    {fix}\n")
        });
        f.write_str(&blocks.collect::<Vec<_>>().join("\n"))
    }
}
