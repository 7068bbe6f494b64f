# Writes the files beside this one with .NET's SmtpClient, as applications fill a pickup folder.
# Run it with PowerShell 7.4 or later: pwsh -NoProfile -File write.ps1
using namespace System.Net.Mail

$ErrorActionPreference = 'Stop'

# The subject is the name of the file.
function Write-Message([string] $Name, [scriptblock] $Change) {
    $message = [MailMessage]::new('erp@corp.example', 'a@partner.example', $Name, 'Your invoice.')
    & $Change $message
    $folder = [IO.Directory]::CreateTempSubdirectory()
    $client = [SmtpClient]@{ DeliveryMethod = 'SpecifiedPickupDirectory'; PickupDirectoryLocation = $folder.FullName }
    $client.Send($message)
    Get-ChildItem $folder | Move-Item -Destination (Join-Path $PSScriptRoot "$Name.eml") -Force
    $folder.Delete()
}

Write-Message 'sender-with-name' { param($m) $m.From = [MailAddress]::new('erp@corp.example', 'Accounting') }
Write-Message 'receiver-with-name' { param($m) $m.To.Clear(); $m.To.Add([MailAddress]::new('a@partner.example', 'Doe, Jane')) }
Write-Message 'long-encoded-names' {
    param($m)
    $name = "Buchhaltung f$([char]0xFC)r Lieferanten und Dienstleister der Niederlassung M$([char]0xFC)nchen S$([char]0xFC)d"
    $m.From = [MailAddress]::new('erp@corp.example', $name)
    $m.To.Clear(); $m.To.Add([MailAddress]::new('a@partner.example', $name))
}
Write-Message 'only-bcc' { param($m) $m.To.Clear(); $m.Bcc.Add([MailAddress]::new('a@partner.example', 'Hidden')) }
Write-Message 'attachment' {
    param($m)
    $m.Attachments.Add([Attachment]::new([IO.MemoryStream]::new([byte[]](0..255)), 'scan.pdf', 'application/pdf'))
}
Write-Message 'dot-at-line-start' { param($m) $m.BodyTransferEncoding = 'SevenBit'; $m.Body = "See https://portal`r`n.corp.example/x" }

# What the operator > of Windows PowerShell writes.
"From: erp@corp.example`r`nTo: a@partner.example`r`nSubject: utf-16`r`n`r`nGr$([char]0xFC)$([char]0xDF)e`r`n" |
    Out-File (Join-Path $PSScriptRoot 'utf-16.eml') -Encoding unicode -NoNewline
