//! The edges of the conversion. The system test `delivery::content` has Python decode generated messages.
#![allow(clippy::unwrap_used)]

use mail_parser::MessageParser;
use proptest::prelude::*;

use super::form::has_long_line;
use super::*;

const BARE: Transport =
    Transport { was_binary: false, was_smtp_utf8: false, binary: false, eight_bit: false, smtp_utf8: false };
const EIGHT_BIT: Transport = Transport { eight_bit: true, ..BARE };

fn convert(message: &[u8], transport: Transport, piece_bytes: usize) -> Result<(Vec<u8>, String), ConvertError> {
    let mut survey = Survey::new(transport);
    message.chunks(piece_bytes).for_each(|piece| survey.add(piece));
    let plan = survey.finish()?;
    let words = plan.as_ref().map(Plan::to_string).unwrap_or_default();
    let (mut converter, mut out) = (Converter::new(plan.unwrap_or_default().into()), Vec::new());
    for piece in message.chunks(piece_bytes) {
        out.extend(converter.add(piece)?);
    }
    Ok(([out, converter.finish()].concat(), words))
}

fn converted(message: &str, transport: Transport) -> String {
    String::from_utf8(convert(message.as_bytes(), transport, 7).unwrap().0).unwrap()
}

fn multipart(kind: &str, part: &str) -> String {
    format!("MIME-Version: 1.0\r\nContent-Type: multipart/{kind}; boundary=b\r\n\r\n--b\r\n{part}\r\n--b--\r\n")
}

#[test]
fn a_line_is_long_from_999_octets() {
    for (length, end, piece_bytes) in
        [998, 999].into_iter().flat_map(|n| [(n, "\r\n", 1), (n, "\r\n", 5000), (n, "", 9)])
    {
        let (message, mut scan) = (format!("A: b\r\n\r\n{}{end}", "x".repeat(length)), FormScan::default());
        message.as_bytes().chunks(piece_bytes).for_each(|piece| scan.add(piece));
        assert_eq!(BARE.carries(Some(scan.form())), length == 998);
        assert_eq!(converted(&message, BARE) == message, length == 998);
    }
}

#[test]
fn only_the_part_that_needs_it_is_changed() {
    let message = multipart("mixed", "\r\na=b \r\n--b\r\ncontent-transfer-encoding: 8-BIT\r\n\r\nplain text with ö ");
    let expected = multipart(
        "mixed",
        "\r\na=b \r\n--b\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\nplain text with =C3=B6=20",
    );
    let words = "converted: 1 8-bit part encoded (no 8BITMIME)";
    assert_eq!(convert(message.as_bytes(), BARE, 3), Ok((expected.into(), words.into())));
    assert_eq!(converted(&message, EIGHT_BIT), message);
}

#[test]
fn a_message_without_mime_gets_its_fields() {
    assert_eq!(
        converted("Subject: x\r\n\r\nä\r\n", BARE),
        "Subject: x\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Transfer-Encoding: quoted-printable\r\n\r\n=C3=A4\r\n"
    );
}

#[test]
fn text_gets_the_shorter_encoding() {
    let long = "x".repeat(1000);
    for (row, encoding) in
        [("Наименование товара;Количество;12", "base64"), ("Größe of the item;Amount;12", "quoted-printable")]
    {
        let text = format!("{}{long}\r\n", format!("{row}\r\n").repeat(700));
        let message = format!("MIME-Version: 1.0\r\nContent-Type: text/csv; charset=utf-8\r\n\r\n{text}");
        let out = converted(&message, EIGHT_BIT);
        assert!(
            out.contains(&format!("Encoding: {encoding}\r\n")) && out.len() < message.len() * 7 / 5,
            "{}",
            out.len()
        );
        assert_eq!(MessageParser::new().parse(&out).unwrap().root_part().decoded(), text.as_bytes());
    }
}

#[test]
fn only_valid_utf8_is_labelled_so() {
    for (end, charset) in [(&b""[..], "utf-8"), (b"\xf6", "unknown-8bit"), (b"\xc3", "unknown-8bit")] {
        let message = [b"\r\n", "€".repeat(600).as_bytes(), end, b"\r\n"].concat();
        let (out, _) = convert(&message, EIGHT_BIT, 7).unwrap();
        assert!(String::from_utf8(out).unwrap().contains(&format!("charset={charset}\r\n")), "{end:?}");
    }
}

#[test]
fn a_soft_line_break_begins_no_boundary() {
    for (length, head) in (1000..1080).flat_map(|n| [(n, ""), (n, "Content-Transfer-Encoding: quoted-printable\r\n")]) {
        let out = converted(&multipart("mixed", &format!("{head}\r\n{}--b", "x".repeat(length))), BARE);
        assert_eq!(out.matches("\r\n--b").count(), 2, "{out}");
    }
}

#[test]
fn signed_content_changes_only_if_it_must() {
    let part = "Content-Type: text/plain; name=\"Größe\"\r\n\r\nö";
    let by_dkim = format!("DKIM-Signature: v=1\r\nSubject: Größe\r\n{}", multipart("mixed", part));
    for message in [&by_dkim, &multipart("signed", part)] {
        assert_eq!(converted(message, EIGHT_BIT), *message);
        let (out, words) = convert(message.as_bytes(), Transport { was_smtp_utf8: true, ..BARE }, 50).unwrap();
        assert!(out.is_ascii() && words.ends_with("signature"), "{words}");
    }
    assert!(converted(&multipart("mixed", part), EIGHT_BIT).contains("name*=utf-8''Gr%C3%B6%C3%9Fe\r\n"));
}

#[test]
fn what_cannot_be_encoded_is_never_changed() {
    for head in ["Content-Type: multipart/mixed", "Content-Type: multipart/mixed; boundary=unused"] {
        let error = |text: &str, transport| convert(format!("{head}\r\n\r\n{text}\r\n").as_bytes(), transport, 9).err();
        assert_eq!(error("ö", BARE), Some(ConvertError::EightBit));
        assert_eq!(error("\0", Transport { was_binary: true, ..EIGHT_BIT }), Some(ConvertError::Binary));
        let long = format!("{head}\r\n\r\n{}\r\n", "x".repeat(2000));
        assert_eq!(converted(&long, BARE), long);
    }
}

#[test]
fn too_deep_a_nesting_is_named() {
    let level = |n| format!("Content-Type: multipart/mixed; boundary=b{n}\r\n\r\n--b{n}\r\n");
    let error =
        |depth| convert(format!("{}\r\nö\r\n", (0..depth).map(level).collect::<String>()).as_bytes(), BARE, 99).err();
    assert_eq!([error(100), error(101)], [None, Some(ConvertError::TooDeep)]);
}

#[test]
fn a_long_line_is_not_held_in_memory() {
    let (mut survey, piece) = (Survey::new(BARE), [b'x'; 4000]);
    survey.add(&[b"\r\n", &piece[..]].concat());
    let mut converter = Converter::new(survey.finish().unwrap().unwrap().into());
    converter.add(b"\r\n").unwrap();
    assert!((0..9).all(|_| converter.add(&piece).unwrap().len() > piece.len()));
    assert!(converter.finish().len() < 10);
}

#[test]
fn an_encoded_word_that_is_longer_than_a_line_keeps_its_text() {
    for (word, text) in [
        (format!("q?x{}", "=C3=B6".repeat(400)), format!("x{}", "ö".repeat(400))),
        (format!("b?{}", "eMO2".repeat(400)), "xö".repeat(400)),
    ] {
        let out = converted(&format!("Subject: =?utf-8?{word}?= =?utf-8?q?b?=\r\n\r\n"), BARE);
        assert_eq!(MessageParser::new().parse(&out).unwrap().subject().unwrap(), format!("{text}b"), "{out}");
    }
}

#[test]
fn encoded_fields_read_as_before() {
    let long = "x".repeat(1200);
    for subject in ["Größe", "a ö  \tü b", "=?utf-8?q?=C3=A4?= ö =?utf-8?q?b?= c", &long] {
        let message = format!(
            "Subject: {subject}\r\nTo: \"Müller, J\" <j@corp.example>, a@corp.example (Büro),Gäste: b@corp.example;\r\n\
             Date: 1 Jan 2026 00:00:00 +0100 (Mitteleuropäische Zeit)\r\n\
             Content-Disposition: attachment; filename*0=\"a; \"; filename*1=\"ö.pdf\"\r\n\r\n"
        );
        let out = converted(&message, BARE);
        assert!(out.is_ascii() && out.lines().all(|line| line.len() <= 76), "{out}");
        let [sent, got] = [&message, &out].map(|text| MessageParser::new().parse(text).unwrap());
        assert_eq!((got.subject(), got.to(), got.date()), (sent.subject(), sent.to(), sent.date()), "{out}");
        assert_eq!(got.attachment_name(), Some("a; ö.pdf"), "{out}");
    }
    let out = converted("Cc: a@müller.example,jö@x.example\r\n\r\n", BARE);
    assert_eq!(out, "Cc: <a@xn--mller-kva.example>, =?utf-8?b?asO2QHguZXhhbXBsZQ==?= :;\r\n\r\n");
}

proptest! {
    #[test]
    fn pieces_do_not_change_the_result(
        lines in proptest::collection::vec(
            "--b|--b--|--c|||Content-Type: (multipart/mixed; boundary=c|message/rfc822|a/b; n=ö)|\
             Content-Transfer-Encoding: (base64|quoted-printable)|(To|X|Content-Disposition): [a@<>\"(),;:*=?ö ]{0,12}|[-=ö3 ]{0,9}x{995}", 0..14),
        piece_bytes in 1usize..1500,
    ) {
        let message = multipart("mixed", &lines.join("\r\n"));
        let whole = convert(message.as_bytes(), BARE, usize::MAX);
        prop_assert_eq!(&convert(message.as_bytes(), BARE, piece_bytes), &whole);
        prop_assert!(message.contains("boundary=c") || !has_long_line(&whole.unwrap().0));
        prop_assert_eq!(converted(&message, Transport { binary: true, smtp_utf8: true, ..BARE }), message);
    }
}

#[test]
fn links_of_lists_stay_links() {
    let mut out = Vec::new();
    fields::put_field("List-Help: <https://x.example/ü>\r\n".as_bytes(), true, &mut out);
    assert_eq!(out, b"List-Help: <https://x.example/%C3%BC>\r\n");
}
