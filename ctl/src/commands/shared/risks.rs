//! Prints mail risks: what stops mail or endangers it, why, and the commands that help.

use posthouse_client::advice::remedy_words;
use posthouse_client::status::effect_words;
use posthouse_proto::v1::{MailRisk, Remedy};

use crate::output::{self, Page, Tone};

/// `MAIL IS REFUSED, MAIL WAITS`; empty without risks, which come sorted by their effect.
pub(crate) fn headline(risks: &[MailRisk]) -> String {
    let mut effects: Vec<&str> = risks.iter().map(effect_words).collect();
    effects.dedup();
    effects.join(", ").to_uppercase()
}

/// Adds each risk with its commands. A command that ends several risks is printed once.
pub(crate) fn add(page: &mut Page, risks: &[MailRisk]) {
    let mut printed: Vec<&Remedy> = Vec::new();
    for risk in risks {
        page.paint(Tone::Bad, "!");
        page.line(&format!(" {}: {}", risk.summary, risk.cause));
        for remedy in &risk.remedies {
            if !printed.contains(&remedy) {
                page.remedy(&remedy_words(remedy));
                printed.push(remedy);
            }
        }
    }
}

/// Prints risks to standard error, after the answer of another command than `status`.
pub(crate) fn note(risks: &[MailRisk]) {
    for risk in risks {
        output::note(&format!("! {}: {}", risk.summary, risk.cause));
        risk.remedies.iter().for_each(|remedy| output::note(&format!("    {}", remedy_words(remedy))));
    }
}

/// Adds the risks of another page of an answer.
pub(crate) fn merge(known: &mut Vec<MailRisk>, more: Vec<MailRisk>) {
    known.retain(|old| !more.iter().any(|new| (&new.kind, &new.node) == (&old.kind, &old.node)));
    known.extend(more);
}
