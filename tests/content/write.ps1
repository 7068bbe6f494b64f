# Sends a message with UTF-8 in its header and long lines to $env:PORT, with .NET's SmtpClient.
$ErrorActionPreference = 'Stop'
$size = "Gr`u{f6}`u{df}e"
$message = [Net.Mail.MailMessage]::new("$size <scan@corp.example>", 'a@partner.example', $size, "$size=1," * 300)
$message.BodyTransferEncoding = 'EightBit'
$rows = [Net.Mail.Attachment]::CreateAttachmentFromString((1..900 | ConvertTo-Json -Compress), "$size.json")
$rows.TransferEncoding = 'SevenBit'
$message.Attachments.Add($rows)
$client = [Net.Mail.SmtpClient]::new('127.0.0.1', $env:PORT)
$client.DeliveryFormat = 'International'
$client.Send($message)
