"""Next hops that offer a chosen set of extensions, keep what they get, and note what these extensions do not allow."""

import io
import queue
import re
import socketserver
import threading
from dataclasses import dataclass


@dataclass
class Mail:
    """A message, and the parameters of its MAIL command."""

    data: bytes
    parameters: list[str]


class Hop(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, offers: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), Session)
        self.offers = offers
        self.seen: set[bytes] = set()
        self.arrived: queue.Queue[Mail] = queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def check(self, mail: Mail) -> None:
        for parameter in mail.parameters:
            assert parameter.removeprefix("BODY=").partition("=")[0] in self.offers, parameter
        assert f"SIZE={len(mail.data)}" in mail.parameters, (len(mail.data), mail.parameters)
        if "BODY=BINARYMIME" not in mail.parameters:
            assert max(map(len, mail.data.split(b"\r\n"))) <= 998, "a long line"
            assert not re.search(rb"[\0\r\n]", mail.data.replace(b"\r\n", b"")), "binary content"
        if "8BITMIME" not in self.offers:
            assert mail.data.partition(b"\r\n\r\n")[2].isascii(), "8-bit content"


class Session(socketserver.StreamRequestHandler):
    server: Hop
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.wfile.write(b"220 hop.example\r\n")
        mail = Mail(b"", [])
        for line in self.rfile:
            verb, *words = line.decode().upper().split()
            if verb == "QUIT":
                self.wfile.write(b"221 bye\r\n")
                return
            if verb == "EHLO":
                self.wfile.write("".join(f"250-{word}\r\n" for word in ["hop.example", *self.server.offers]).encode())
            elif verb == "MAIL":
                mail = Mail(b"", words[1:])
            elif verb == "DATA":
                self.wfile.write(b"354 go on\r\n")
                if (data := self.mail_data()) is None:
                    return
                mail.data = data
            elif verb == "BDAT":
                mail.data += self.rfile.read(int(words[0]))
                if "PIPELINING" not in self.server.offers and self.has_input():
                    mail.parameters.append("PIPELINING")
            if verb == "DATA" or "LAST" in words:
                self.server.arrived.put(mail)
            self.wfile.write(b"250 ok\r\n")

    def mail_data(self) -> bytes | None:
        """None without the end of mail data: a node that has lost its lease sends the message again."""
        lines: list[bytes] = []
        for line in self.rfile:
            if line == b".\r\n":
                return b"".join(lines)
            lines.append(line.removeprefix(b"."))
        return None

    def has_input(self) -> bool:
        assert isinstance(self.rfile, io.BufferedReader)
        self.connection.setblocking(False)
        waiting = self.rfile.peek()
        self.connection.setblocking(True)
        return bool(waiting)
