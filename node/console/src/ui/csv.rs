//! Lists as files for spreadsheets. No text becomes a formula.

use posthouse_client::messages::gaps_in_words;
use posthouse_client::words::printable;
use posthouse_proto::v1::RecordGap;
use posthouse_runtime::csv_cell::without_formula;

use crate::failure::Failure;
use crate::visit::Answer;

pub(crate) fn csv_file(name: &'static str, rows: &[Vec<String>]) -> Result<Answer, Failure> {
    // Excel reads UTF-8 only behind a byte order mark.
    let mut writer = csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .flexible(true)
        .from_writer("\u{feff}".as_bytes().to_vec());
    let cell = |text: &String| without_formula(&printable(text).replace('\n', " ")).into_owned();
    let written =
        rows.iter().try_for_each(|row| writer.write_record(row.iter().map(cell))).map_err(|error| error.to_string());
    let bytes = written.and_then(|()| writer.into_inner().map_err(|error| error.to_string()));
    let bytes = bytes.map_err(|cause| Failure::invalid("the file cannot be written", cause))?;
    Ok(Answer::File { name, media_type: "text/csv; charset=utf-8", bytes })
}

/// The last rows of a file, which say what it lacks.
pub(crate) fn lacking(is_cut: bool, gaps: &[RecordGap], unreachable: &[String]) -> Vec<Vec<String>> {
    let cut = is_cut.then(|| "there are more rows; narrow the list, or use its command".to_owned());
    let silent = unreachable.iter().map(|node| format!("{node} did not answer"));
    cut.into_iter()
        .chain(silent)
        .chain(gaps_in_words(gaps, str::to_owned))
        .map(|words| vec![format!("Incomplete: {words}")])
        .collect()
}
