//! The warnings of `status`, each as a sentence and as fields.

use posthouse_proto::v1;

/// What stands between the text of a warning and its command.
const SEPARATOR: &str = "   ";

#[derive(Debug, Default)]
pub(crate) struct Warnings(Vec<v1::Warning>);

impl Warnings {
    /// Adds warnings of a kind that are about no single object.
    pub(crate) fn add(&mut self, kind: &str, sentences: impl IntoIterator<Item = String>) {
        sentences.into_iter().for_each(|sentence| self.about(kind, String::new(), &sentence));
    }

    /// Adds a warning about `object`, such as `node/n2`.
    pub(crate) fn about(&mut self, kind: &str, object: String, sentence: &str) {
        let (text, command) = sentence.split_once(SEPARATOR).unwrap_or((sentence, ""));
        self.0.push(v1::Warning { kind: kind.to_owned(), object, text: text.to_owned(), command: command.to_owned() });
    }

    pub(crate) fn move_to(self, status: &mut v1::ClusterStatusReply) {
        status.warnings.extend(self.0.iter().map(|v1::Warning { text, command, .. }| match command.as_str() {
            "" => text.clone(),
            command => format!("{text}{SEPARATOR}{command}"),
        }));
        status.warning_details.extend(self.0);
    }
}
