"""Sends messages through a cluster to next hops with each set of extensions, and compares both ends after decoding.

Usage: check.py PORT FIRST_SEED COUNT [WRITER...]

Prints the ports of the next hops, and begins when its input ends: by then hopN.example needs a route to port number N.
Each WRITER is a shell command that sends one further input to $PORT.
"""

import email
import email.header
import email.utils
import json
import os
import re
import smtplib
import subprocess
import sys
from email.mime.multipart import MIMEMultipart
from email.mime.text import MIMEText
from random import Random

import dkim
import generate
from hops import Hop, Mail

BODIES = [[], ["8BITMIME"], ["8BITMIME", "CHUNKING", "BINARYMIME"]]
HOPS = [
    Hop(["SIZE", *body, *utf8, *pipelining])
    for body in BODIES
    for utf8 in ([[], ["SMTPUTF8"]] if body else [[]])
    for pipelining in [[], ["PIPELINING"]]
]


def octets(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def words(text: str) -> bytes:
    return b"".join(word if isinstance(word, bytes) else octets(word) for word, _ in email.header.decode_header(text))


def decoded(data: bytes) -> list[object]:
    """What a reader gets of each part."""
    found: list[object] = []
    for part in email.message_from_bytes(data).walk():
        fields = {name.lower(): value.replace("\r\n", "").strip() for name, value in part.raw_items()}
        people = email.utils.getaddresses([fields.get("from", ""), fields.get("to", "")])
        disposition = octets(fields.get("content-disposition", "")).decode()
        found += [
            part.get_content_type(),
            words(fields.get("subject", "")),
            [(words(name), address) for name, address in people],
            email.message_from_string(f"Content-Disposition: {disposition}").get_filename(),
            part.get_payload(decode=True),
        ]
    return found


def relay(mail: Mail, line_end: bytes = b"\r\n", in_chunks: bool = False) -> list[Mail]:
    """Returns what each next hop has got."""
    is_binary = "BODY=BINARYMIME" in mail.parameters
    data = mail.data if is_binary else mail.data[:-2].replace(b"\r\n", line_end) + b"\r\n"
    with smtplib.SMTP("127.0.0.1", int(sys.argv[1]), "printer.example", 60, ("127.0.31.7", 0)) as client:
        client.ehlo()
        client.mail("scan@corp.example", mail.parameters)
        for number in range(len(HOPS)):
            client.rcpt(f"a@hop{number}.example")
        if is_binary or in_chunks:
            client.send(b"BDAT %d LAST\r\n%s" % (len(data), data))
            reply = client.getreply()
        else:
            # smtplib doubles only a dot after LF.
            reply = client.data(data.replace(b"\r.", b"\r.."))
        assert reply[0] == 250, reply
    arrived = [hop.arrived.get(timeout=60) for hop in HOPS]
    expected = decoded(mail.data)
    for hop, got in zip(HOPS, arrived):
        assert got.data not in hop.seen, f"{hop.offers}: an earlier message has arrived twice"
        hop.seen.add(got.data)
        hop.check(got)
        for sent, read in zip(expected, decoded(got.data), strict=True):
            assert sent == read, f"{hop.offers}: {sent!r:.600} became {read!r:.600}"
        if "SMTPUTF8" not in hop.offers:
            assert "ö".encode() not in got.data.partition(b"\r\n\r\n")[0], "UTF-8 in the header"
    return arrived


def report() -> bytes:
    """A report as scripts write it."""
    message = MIMEMultipart()
    message["From"], message["To"], message["Subject"] = "scan@corp.example", "a@partner.example", "Report"
    message.attach(MIMEText(json.dumps([{"row": row} for row in range(300)])))
    message.attach(MIMEText(f"https://corp.example/reset?token={'t' * 1150}"))
    message.attach(MIMEText("<tr><td>1234634.89</td></tr>" * 200, "html"))
    return message.as_bytes().replace(b"\n", b"\r\n")


def check_signature() -> None:
    """A client's signature over long lines survives wherever the next hop can take them."""
    key = subprocess.check_output(["openssl", "genrsa", "-traditional", "1024"])
    public = subprocess.check_output(["openssl", "pkey", "-pubout"], input=key)
    record, data = b"p=" + b"".join(public.splitlines()[1:-1]), report()
    for hop, got in zip(HOPS, relay(Mail(dkim.sign(data, b"s", b"corp.example", key) + data, []))):
        assert dkim.verify(got.data, dnsfunc=lambda *_, **__: record) == ("BINARYMIME" in hop.offers), hop.offers


def main() -> None:
    print(*(hop.server_address[1] for hop in HOPS), flush=True)
    sys.stdin.read()
    relay(Mail(report(), []), b"\n")
    check_signature()
    recorder = Hop(["8BITMIME", "SMTPUTF8"])
    for writer in sys.argv[4:]:
        print(writer, file=sys.stderr)
        subprocess.run(writer, shell=True, check=True, env={**os.environ, "PORT": str(recorder.server_address[1])})
        relay(recorder.arrived.get(timeout=60))
    for seed in range(int(sys.argv[2]), int(sys.argv[2]) + int(sys.argv[3])):
        print("seed", seed, file=sys.stderr)
        dice = Random(seed)
        mail, line_end = generate.message(dice), dice.choice([b"\r\n", b"\n", b"\r", b"\r\r\n"])
        # A CR before the last CRLF would be one line end with it.
        if line_end == b"\r" and mail.data.endswith(b"\r\n\r\n"):
            line_end = b"\n"
        # The line ends of such a message are not repaired.
        if re.search(rb"application/\w+\r\nContent-Transfer-Encoding: binary", mail.data):
            line_end = b"\r\n"
        relay(mail, line_end, dice.random() < 0.3)


main()
