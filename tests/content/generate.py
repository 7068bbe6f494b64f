"""Seeded MIME messages, written as carelessly as devices write them."""

import base64
import binascii
from random import Random

from hops import Mail

WORDS = [".", "..", "=", "=3D", " ", "\t", "--", "-- ", "From ", "<td>1234634.89</td>", "UNH+1+ORDERS'", "a", "b:"]
FOREIGN = ["Größe", "я", "\U0001f4e0"]


def text(dice: Random, is_ascii: bool) -> bytes:
    words = WORDS if is_ascii else WORDS + FOREIGN
    charset = dice.choice(["utf-8", "latin-1"])
    lengths = dice.choices([0, 1, 2, 40, 75, 76, 998, 999, 3000, 300_000], [50] * 7 + [15, 15, 1], k=dice.randint(1, 6))
    return b"\r\n".join("".join(dice.choices(words, k=n)).encode(charset, "replace")[:n] for n in lengths)


def phrase(dice: Random, lengths: list[int]) -> str:
    return " ".join(dice.choices(["Scan", "Doe,", "4711.pdf", *FOREIGN], k=dice.choice(lengths)))


def leaf(dice: Random, is_binary: bool) -> bytes:
    encodings = ["", "7bit", "8bit", "binary", "base64", "quoted-printable"]
    encoding = dice.choice(encodings + ["binary"] * 4 * is_binary)
    content = text(dice, dice.random() < 0.5)
    if encoding == "base64":
        content = dice.choice([base64.b64encode(content), base64.encodebytes(content).replace(b"\n", b"\r\n")])
    elif encoding == "quoted-printable":
        content = binascii.b2a_qp(content + b"\r\n")
        content = dice.choice([content, content.replace(b"=\r\n", b""), content.replace(b"=C3", b"\xc3")])
    elif encoding == "binary" and is_binary:
        # Python takes a last CR or LF for a part of the boundary.
        content = dice.randbytes(dice.choice([1, 50, 2000, 70_000])) + b"x"
    header = f"Content-Type: {dice.choice(['text/plain', 'text/html', 'application/json', 'application/edifact'])}\r\n"
    if encoding:
        header += f"Content-Transfer-Encoding: {encoding}\r\n"
    if dice.random() < 0.4:
        header += f'Content-Disposition: attachment; filename="{phrase(dice, [1, 3, 20, 250])}"\r\n'
    return header.encode() + b"\r\n" + content


def entity(dice: Random, is_binary: bool, depth: int) -> bytes:
    kind = dice.choices(["leaf", "message", "mixed", "alternative"], [1 + depth**3, 1, 1, 1])[0]
    if kind == "leaf":
        return leaf(dice, is_binary)
    if kind == "message":
        header = f"Content-Type: message/rfc822\r\n\r\nSubject: {phrase(dice, [2, 250])}\r\n"
        return header.encode() + entity(dice, is_binary, depth + 1)
    # Each boundary begins as the boundary around it.
    boundary = b"=_part" + b"x" * depth
    parts = [b"--%s\r\n%s\r\n" % (boundary, entity(dice, is_binary, depth + 1)) for _ in range(dice.randint(1, 3))]
    before, behind = (dice.choice([b"", text(dice, False) + b"\r\n"]) for _ in range(2))
    head = b'Content-Type: multipart/%s;\r\n boundary="%s"\r\n\r\n' % (kind.encode(), boundary)
    return head + before + b"".join(parts) + b"--%s--\r\n" % boundary + behind


def message(dice: Random) -> Mail:
    body = dice.choice(["7BIT", "8BITMIME", "8BITMIME", "BINARYMIME"])
    charset = dice.choice(["utf-8", "utf-8", "latin-1"])
    subject = phrase(dice, [1, 4, 250]) + ("x" * dice.choice([0, 0, 1100]) if charset == "utf-8" else "")
    header = (
        f'From: "{phrase(dice, [1, 12])}" <scan@corp.example>\r\nSubject: {subject}\r\n'
        f'To: "{phrase(dice, [2])}" <a@partner.example>, b@partner.example\r\n'
    ) + dice.choice(["", "MIME-Version: 1.0\r\n"])
    data = header.encode(charset, "replace") + entity(dice, body == "BINARYMIME", 0) + b"\r\n"
    return Mail(data, [f"BODY={body}"] + ["SMTPUTF8"] * (charset == "utf-8" and dice.random() < 0.7))
