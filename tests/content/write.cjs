// Sends a message with long lines and an attached message to $PORT, with nodemailer.
'use strict';
const nodemailer = require('nodemailer');

const rows = JSON.stringify(Array(300).fill({ Größe: 1 }));
nodemailer.createTransport({ host: '127.0.0.1', port: Number(process.env.PORT) }).sendMail({
  from: 'Büro <scan@corp.example>',
  to: 'a@partner.example',
  subject: 'Größe',
  text: rows,
  html: `<p>${rows}</p>`,
  attachments: [
    { filename: 'Größe.json', content: rows, contentTransferEncoding: '8bit' },
    { filename: 'old.eml', content: `Subject: Größe\r\n\r\n${rows}\r\n` },
  ],
});
