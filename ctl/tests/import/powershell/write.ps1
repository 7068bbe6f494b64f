# Writes one small Exchange organization in each form that administrators export, into the folders beside this file.
# Run it with PowerShell 7.4 or later: pwsh -NoProfile -File write.ps1
using namespace Microsoft.Exchange.Data
using namespace System.Management.Automation

$ErrorActionPreference = 'Stop'
$WarningPreference = 'SilentlyContinue'
$PSStyle.OutputRendering = 'PlainText'
Add-Type -Path (Join-Path $PSScriptRoot 'exchange_types.cs')

$serverPath = 'CN=EX01,CN=Servers,CN=Corp,DC=corp,DC=example'
$name = 'Relay for the printers and scanners of the third floor, east wing'
$inPath = $name.Replace(',', '\,')
$identity = [ADObjectId]::new("EX01\$name", "CN=$inPath,CN=SMTP Receive Connectors,CN=Protocols,$serverPath")

$connector = [ReceiveConnector]@{
    AuthMechanism = 'Tls, Integrated, BasicAuth, BasicAuthRequireTLS, ExchangeServer'
    ConnectionTimeout = [TimeSpan]::FromMinutes(20)
    Fqdn = [SmtpDomain]::new('smtp.corp.example')
    MessageRateLimit = [Unlimited[int]]::new($true, 0)
    MaxInboundConnectionPerSource = [Unlimited[int]]::new($false, 50)
    MaxMessageSize = [ByteQuantifiedSize]::new(50)
    PermissionGroups = 'AnonymousUsers, Custom'
    Server = [ADObjectId]::new('EX01', $serverPath)
    Identity = $identity
}
$connector.Bindings.Add([IPBinding]::new('::', 25))
$connector.Bindings.Add([IPBinding]::new('0.0.0.0', 25))
$connector.RemoteIPRanges.Add([IPRange]::new('10.20.31.0/26', '10.20.31.0', '10.20.31.63'))
$connector.RemoteIPRanges.Add([IPRange]::new('10.20.32.7', '10.20.32.7', '10.20.32.7'))
$connector.RemoteIPRanges.Add([IPRange]::new('10.20.33.10-10.20.33.19', '10.20.33.10', '10.20.33.19'))
$connector.RemoteIPRanges.Add([IPRange]::new('2001:db8:20::/64', '2001:db8:20::', '2001:db8:20:0:ffff:ffff:ffff:ffff'))

$right = [ADAcePresentationObject]@{
    ExtendedRights = [IdParameter]::new('ms-Exch-SMTP-Accept-Any-Recipient')
    User = [IdParameter]::new('NT AUTHORITY\ANONYMOUS LOGON')
    Identity = $identity
}

$domains = @(
    [AcceptedDomain]@{ Name = 'Corp'; DomainName = [SmtpDomainWithSubdomains]::new('corp.example'); DomainType = 'Authoritative' }
    [AcceptedDomain]@{ Name = 'Branches'; DomainName = [SmtpDomainWithSubdomains]::new('*.branch.example'); DomainType = 'InternalRelay' }
)

$internet = [SmtpSendConnectorConfig]@{ Name = 'Internet'; Port = 25; MaxMessageSize = [Unlimited[ByteQuantifiedSize]]::new($true, [ByteQuantifiedSize]::new(0)) }
$internet.AddressSpaces.Add([AddressSpace]::new('*', 1))
$partners = [SmtpSendConnectorConfig]@{
    Name = 'Partners'; Port = 2525; RequireTLS = $true; TlsAuthLevel = 'DomainValidation'
    TlsDomain = [SmtpDomainWithSubdomains]::new('mx.partner.example')
    MaxMessageSize = [Unlimited[ByteQuantifiedSize]]::new($false, [ByteQuantifiedSize]::new(35))
}
$partners.AddressSpaces.Add([AddressSpace]::new('*.partner.example', 10))
$partners.AddressSpaces.Add([AddressSpace]::new('supplier.example', 10))
$partners.SmartHosts.Add([SmartHost]::new('gate.partner.example'))
$partners.SmartHosts.Add([SmartHost]::new('[10.9.0.5]'))

$exports = [ordered]@{ connectors = $connector; rights = $right; domains = $domains; sending = $internet, $partners }

# Writes a file for each kind of object. $Write gets the objects and the path without its ending.
function Write-Form([string] $Folder, [scriptblock] $Write) {
    $path = New-Item -ItemType Directory -Force -Path (Join-Path $PSScriptRoot $Folder)
    foreach ($kind in $exports.Keys) { & $Write $exports[$kind] (Join-Path $path $kind) }
}

# Exchange's shell is a remote session, so its objects have been serialized once.
function Get-Remote($Objects) {
    $Objects | ForEach-Object { [PSSerializer]::Deserialize([PSSerializer]::Serialize($_, 2)) }
}

Write-Form 'clixml' { param($objects, $path) Get-Remote $objects | Export-Clixml "$path.xml" }
Write-Form 'csv' { param($objects, $path) Get-Remote $objects | Export-Csv "$path.csv" }
foreach ($depth in 1, 2, 4) {
    Write-Form "json-depth-$depth" { param($objects, $path) Get-Remote $objects | ConvertTo-Json -Depth $depth > "$path.json" }
}

# A script that loads Exchange's snap-in has the objects themselves.
Write-Form 'snap-in-csv' { param($objects, $path) $objects | Export-Csv "$path.csv" }
Write-Form 'snap-in-json' { param($objects, $path) $objects | ConvertTo-Json -Depth 4 > "$path.json" }
Write-Form 'snap-in-json-names' { param($objects, $path) $objects | ConvertTo-Json -Depth 4 -EnumsAsStrings > "$path.json" }

foreach ($width in 50, 80) {
    Write-Form "list-width-$width" { param($objects, $path) Get-Remote $objects | Format-List | Out-File -Width $width "$path.txt" }
}
