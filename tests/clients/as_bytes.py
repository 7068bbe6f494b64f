"""Sends a message whose lines end with LF alone, as smtplib does with `as_bytes()`. Arguments: source and port."""

import smtplib
import sys
from email.message import EmailMessage

message = EmailMessage()
message["From"] = "cron@corp.example"
message["Subject"] = "as bytes"
message.set_content("first\n.\n.hidden\nlast\n")
with smtplib.SMTP("127.0.0.1", int(sys.argv[2]), "script.example", 30, (sys.argv[1], 0)) as smtp:
    smtp.sendmail("cron@corp.example", "somebody@partner.example", message.as_bytes())
