# The claims about the PowerShell module. mod.rs starts a cluster, and runs each part in a directory that has the
# console's download Posthouse.psm1, and the tokens anna.toml (admin) and otto.toml (operator).
param(
    [ValidateSet('Healthy', 'Untrusted', 'NodeDown')] [string] $Part,
    [string] $Console,
    [ipendpoint] $Smtp
)
$ErrorActionPreference = 'Stop'
$PSStyle.OutputRendering = 'PlainText'
# Times with an offset, so that a confusion with UTC shows.
$env:TZ = 'Asia/Tokyo'
[TimeZoneInfo]::ClearCachedData()
[cultureinfo]::CurrentCulture = [cultureinfo]::InvariantCulture
$Repository = Resolve-Path "$PSScriptRoot/../../../.."
$Manifest = "$Repository/deploy/powershell/Posthouse/Posthouse.psd1"

# ---- Helpers ---------------------------------------------------------------------------------------------------------

function Assert-Equal($Actual, $Expected) {
    if (($Actual -join '|') -cne ($Expected -join '|')) {
        throw "expected: $($Expected -join '|')`nfound:    $($Actual -join '|')"
    }
}

function Assert-Like([string] $Text, [string] $Pattern) {
    if ($Text -notlike $Pattern) {
        throw "expected: $Pattern`nfound:    $Text"
    }
}

# The error that the command ends with.
function Get-Failure([scriptblock] $Attempt) {
    try {
        $null = & $Attempt
    } catch {
        return $_
    }
    throw "no error: $Attempt"
}

function Wait-Until([scriptblock] $Condition) {
    $deadline = (Get-Date).AddSeconds(30)
    while (-not (& $Condition)) {
        if ((Get-Date) -gt $deadline) {
            throw "never true: $Condition"
        }
        Start-Sleep -Milliseconds 50
    }
}

# Sends messages from erp@corp.example in one session. Returns the greeting, and the reply to each message.
function Send-Mail([string] $Source, [string[]] $Recipients, [string] $Subject = 'Order') {
    $client = [Net.Sockets.TcpClient]::new([ipendpoint]::new([ipaddress] $Source, 0))
    $client.ReceiveTimeout = 60000
    $client.Connect($Smtp)
    $reader = [IO.StreamReader]::new($client.GetStream())
    $ask = {
        param($line)
        $null = $client.Client.Send([Text.Encoding]::UTF8.GetBytes("$line`r`n"))
        $reader.ReadLine()
    }

    $reader.ReadLine()
    $null = & $ask 'HELO erp01'
    foreach ($recipient in $Recipients) {
        $null = & $ask 'MAIL FROM:<erp@corp.example>'
        $reply = & $ask "RCPT TO:<$recipient>"
        if ($reply -like '250*') {
            $null = & $ask 'DATA'
            $reply = & $ask "From: <erp@corp.example>`r`nSubject: $Subject`r`n`r`nOne pallet.`r`n."
        }
        $reply
    }
    $null = & $ask 'QUIT'
    $client.Dispose()
}

function Import-TestCertificate([string] $Name) {
    $key = [Security.Cryptography.ECDsa]::Create([Security.Cryptography.ECCurve+NamedCurves]::nistP256)
    $request = [Security.Cryptography.X509Certificates.CertificateRequest]::new('CN=smtp.corp.example', $key, 'SHA256')
    $names = [Security.Cryptography.X509Certificates.SubjectAlternativeNameBuilder]::new()
    $names.AddDnsName('smtp.corp.example')
    $request.CertificateExtensions.Add($names.Build())
    $chain = $request.CreateSelfSigned((Get-Date).AddDays(-1), (Get-Date).AddDays(300)).ExportCertificatePem()
    $null = Invoke-Posthouse ImportCertificate @{ name = $Name; chain_pem = $chain; key_pem = $key.ExportPkcs8PrivateKeyPem() }
}

function Get-Revision {
    (Invoke-Posthouse ListConnectors).connectors.ForEach({ "$($_.name) $($_.revision) $($_.range_count)" })
}

# The rows of docs/exchange-parameters.md.
function Get-DocumentedParameter {
    foreach ($line in Get-Content "$Repository/docs/exchange-parameters.md") {
        if ($line -match '^\| `(\w+)` \| ([a-z ]+) \| `?(\w*)') {
            [pscustomobject] @{ Name = $Matches[1]; HasCounterpart = $Matches[2] -ne 'not applicable'; Key = $Matches[3] }
        }
    }
}

# The words of an output, without what differs between runs.
function Get-StableWord([string] $Text) {
    $Text = $Text -replace '\d+/\d+/\d+ \d+:\d+:\d+', 'TIME' -replace '\b[0-9A-Z]{13}\b', 'ID' -replace '-{2,}'
    -split ($Text -replace '\S+ +n1 +True', 'CLUSTER n1 True')
}

# ---- The page --------------------------------------------------------------------------------------------------------

# What happens at the site before a block of the page.
function Invoke-SiteEvent([string] $Code) {
    switch -Wildcard ($Code) {
        '*-TlsCertificateName*' { Import-TestCertificate smtp-2026 }
        '*-Rights*' { Assert-Like (Send-Mail 127.0.50.7 office@partner.example)[1] '550 5.7.54*' }
        '*Get-PhMessageTrackingLog*' {
            $greeting, $replies = Send-Mail 127.0.50.9 office@partner.example, defer-orders@supplier.example
            Assert-Equal $greeting '220 Application relay'
            Assert-Like "$replies" '250 *250 *'
            Wait-Until { @(Get-PhMessageTrackingLog -Sender erp@corp.example -EventId SEND, DEFER).Count -ge 2 }
            Wait-Until { "$((Get-PhMessage).Status)" -eq 'Retry' }
        }
    }
}

# Each block prints the text that follows it on the page, and else nothing.
function Test-PageRunsAsPrinted {
    $page = Get-Content -Raw "$Repository/docs/powershell.md"
    $page = $page.Replace('https://smtp.corp.example:8443', $Console).Replace('10.20.50.', '127.0.50.')
    $blocks = [regex]::Matches($page, '(?s)```powershell\n(.*?)```(?:\s*```text\n(.*?)```)?')
    Assert-Equal ($blocks.Count -gt 10) $true
    foreach ($block in $blocks) {
        $code = $block.Groups[1].Value
        Invoke-SiteEvent $code
        $printed = Invoke-Expression $code *>&1 | Out-String -Width 200
        if ("$(Get-StableWord $printed)" -cne "$(Get-StableWord $block.Groups[2].Value)") {
            throw "the page has another output for`n$code`n$printed"
        }
    }

    Assert-Equal (Invoke-Posthouse ListAllowlistEntries @{ text = 'Test system' }).entries.note 'Test system, Büro 3'
    Assert-Like (Invoke-Posthouse ListAudit).records.reason '*T-4711*'
    Wait-Until { Get-PhMessage -Queue supplier.example | Where-Object { $_.RetryCount -ge 2 -and $_.Status -eq 'Retry' } }
    $sessions = @{ sessions = @{ source = '127.0.50.9' } }
    Wait-Until { (Invoke-Posthouse ReadSessions $sessions | ConvertTo-Json -Depth 9) -like '*HELO erp01*' }
}

# ---- The files -------------------------------------------------------------------------------------------------------

function Test-SyntaxIsThatOfWindowsPowerShell {
    $tokens = $null
    $null = [Management.Automation.Language.Parser]::ParseFile("$PWD/Posthouse.psm1", [ref] $tokens, [ref] $null)
    $newer = 'QuestionMark', 'QuestionQuestion', 'QuestionQuestionEquals', 'QuestionDot', 'QuestionLBracket', 'AndAnd', 'OrOr', 'Clean'
    Assert-Equal $tokens.Where({ "$($_.Kind)" -in $newer }).Text @()
    Assert-Equal (Select-String '[^ -~]' Posthouse.psm1, $Manifest) @()
}

function Test-ManifestMatchesTheModule {
    $listed = Import-PowerShellDataFile $Manifest
    Assert-Equal ($listed.FunctionsToExport | Sort-Object) ((Get-Module Posthouse).ExportedFunctions.Keys | Sort-Object)
    Assert-Equal $listed.ModuleVersion (Select-String '^version = "(.*)"' "$Repository/Cargo.toml").Matches[0].Groups[1].Value
}

function Test-HelpHasExamplesThatFit {
    foreach ($command in (Get-Module Posthouse).ExportedFunctions.Keys) {
        $examples = @((Get-Help $command).examples.example.code)
        Assert-Like "$examples" '*-P*'
        $calls = [scriptblock]::Create($examples -join "`n").Ast.FindAll({ $args[0] -is [Management.Automation.Language.CommandAst] }, $true)
        foreach ($call in $calls) {
            $known = (Get-Command $call.GetCommandName()).Parameters.Keys
            Assert-Equal $call.CommandElements.ParameterName.Where({ $_ -and $_ -notin $known }) @()
        }
    }
}

# ---- Connectors ------------------------------------------------------------------------------------------------------

function Test-ParametersAreThoseOfTheTable {
    $common = [Management.Automation.Cmdlet]::CommonParameters
    $own = 'Identity', 'Name', 'Reason', 'AcceptRisk', 'Rights', 'Unsupported', 'WhatIf', 'Confirm'
    $documented = Get-DocumentedParameter | Where-Object Name -NotIn $own
    foreach ($command in 'New-PhReceiveConnector', 'Set-PhReceiveConnector') {
        $offered = (Get-Command $command).Parameters.Keys | Where-Object { $_ -notin $common -and $_ -notin $own }
        Assert-Equal $offered ($documented | Where-Object HasCounterpart).Name

        $lacking = @{}
        ($documented | Where-Object -Not HasCounterpart).ForEach({ $lacking[$_.Name] = 'x' })
        $failure = Get-Failure { & $command printers @lacking }
        $lacking.Keys.ForEach({ Assert-Like $failure "*-$_ has no counterpart in Posthouse. [LU]*" })
    }
    foreach ($setting in & (Get-Module Posthouse) { $Settings } | Where-Object Parameter -NE Rights) {
        Assert-Equal ($setting.Field -replace '_(ms|secs)$') ($documented | Where-Object Name -EQ $setting.Parameter).Key
    }
}

function Test-ValuesOfExchangeAreTranslated {
    $created = New-PhReceiveConnector Values -RemoteIPRanges 10.1.0.1-10.1.0.9 -MaxMessageSize '10 MB (10,485,760 bytes)' `
        -MaxHeaderSize '64KB' -ConnectionTimeout 00:20:00 -TarpitInterval (New-TimeSpan -Seconds 2) -RequireTLS $true `
        -MaxInboundConnection unlimited -MessageRateLimit 30 -MessageRateSource IPAddress -Comment 'Büro – 3' `
        -AuthMechanism 'Tls, BasicAuth, BasicAuthRequireTLS' -PermissionGroups ExchangeUsers -ChunkingEnabled $false `
        -TlsCertificateName '<I>CN=smtp.corp.example<S>CN=smtp.corp.example'
    $stored = (Invoke-Posthouse ListConnectors).connectors | Where-Object name -EQ Values
    Assert-Equal ($stored.max_message_size, $stored.max_header_size) (10MB, 64KB)
    Assert-Equal ($stored.connection_timeout_secs, $stored.tarpit_interval_ms, $stored.max_inbound_connection) (1200, 2000, 0)
    Assert-Equal ($stored.require_tls, $stored.chunking_enabled, $stored.comment) ($true, $false, 'Büro – 3')
    Assert-Equal ($created.ConnectionTimeout, $created.TarpitInterval, $created.MaxInboundConnection) ('00:20:00', '00:00:02', 'Unlimited')
    Assert-Equal $created.AuthMechanism ('Tls', 'BasicAuth', 'BasicAuthRequireTls')
    Assert-Equal ($created.RemoteIPRanges -is [array]) $true

    Set-PhReceiveConnector values -Comment $null -TlsCertificateName $null -PermissionGroups @()
    $cleared = Get-PhReceiveConnector VALUES
    Assert-Equal "$($cleared.Comment)$($cleared.TlsCertificateName)$($cleared.PermissionGroups)" ''
}

function Test-EachPropertyCanBeSetAgain {
    $before = Get-Revision
    foreach ($connector in Get-PhReceiveConnector) {
        $values = @{}
        (Get-DocumentedParameter | Where-Object HasCounterpart | Where-Object Name -NE Name).Name.ForEach({ $values[$_] = $connector.$_ })
        Set-PhReceiveConnector -Identity $connector @values -Rights $connector.Rights
    }
    Assert-Equal (Get-Revision) $before
}

function Test-ASlipChangesNothing {
    $before = Get-Revision
    $slips = [ordered] @{
        { Set-PhReceiveConnector Values -Comment x -Baner y }                              = '-Baner is not a parameter*'
        { Set-PhReceiveConnector Values -RemoteIPRanges 10.1.1.1 10.1.1.2 }                = 'No parameter takes "10.1.1.2"*'
        { Set-PhReceiveConnector Values -Name Other }                                      = '*To rename it*'
        { Set-PhReceiveConnector Values -ConnectionTimeout 1 }                             = '*such as 00:10:00*'
        { Set-PhReceiveConnector Values -MaxMessageSize Unlimited }                        = '*such as 50MB*'
        { Set-PhReceiveConnector Values -MessageRateLimit $null }                          = '*a number, or Unlimited*'
        { Set-PhReceiveConnector Values -Bindings @{ Add = '0.0.0.0:587' } }               = '*the whole list*'
        { Set-PhReceiveConnector Values -RemoteIPRanges @{ Append = '10.1.1.1' } }         = '*Add and Remove*'
        { Set-PhReceiveConnector Values -RemoteIPRanges $null }                            = '*PH-CONN-004*Cause: *Fix: *'
        { Set-PhReceiveConnector Values -RemoteIPRanges @{ Add = '10.1.1.1' } -Banner hi } = '*PH-CONN-003*'
        { Set-PhReceiveConnector Values -AuthMechanism ExternalAuthoritative }             = '*no counterpart*'
        { Set-PhReceiveConnector Values -Comment x -MaxHopCount y -ErrorAction Ignore }    = '*takes a number*'
        { Set-PhReceiveConnector * -Comment x }                                            = '*PH-CONN-001*'
        { New-PhReceiveConnector Other -Custom -RemoteIPRanges 10.1.1.1 }                  = '-Custom *-PermissionGroups*'
        { Remove-PhReceiveConnector Values -Server EX01 -Confirm:$false }                  = '-Server has no counterpart*'
        { Get-PhReceiveConnector Other }                                                   = 'There is no connector*'
        { Get-PhMessage -Filter { Size -gt 1 } }                                           = '*Where-Object*'
        { Invoke-Posthouse ListConector }                                                  = '*ListConnectors*'
    }
    foreach ($slip in $slips.GetEnumerator()) {
        Assert-Like (Get-Failure $slip.Key) $slip.Value
    }
    Assert-Equal (Get-PhReceiveConnector Other -ErrorAction SilentlyContinue) $null
    Assert-Equal (Get-Revision) $before
}

# In a runspace of its own, because a catch around a script changes what ends it.
function Test-ScriptsEndOnlyWhenAsked {
    $shell = [powershell]::Create().AddScript(@"
        Import-Module '$PWD/Posthouse.psm1'
        `$null = Connect-Posthouse $Console -TokenFile '$PWD/anna.toml'
        `$global:steps = @((Get-PhReceiveConnector | Select-Object -First 1).Name)
        Set-PhReceiveConnector Other -Comment x
        `$global:steps += 'after an error'
        Set-PhReceiveConnector Other -Comment x -ErrorAction Stop
        `$global:steps += 'after Stop'
"@)
    Assert-Like (Get-Failure { $shell.Invoke() }) '*PH-CONN-001*'
    Assert-Equal $shell.Runspace.SessionStateProxy.GetVariable('steps') ('App relay', 'after an error')
    $shell.Dispose()
}

function Test-WhatIfChangesNothing {
    $before = Get-Revision
    $changes = {
        [CmdletBinding(SupportsShouldProcess)] param()
        New-PhReceiveConnector Other -RemoteIPRanges 10.1.1.1
        Set-PhReceiveConnector Values -RemoteIPRanges @{ Add = '10.1.1.2' }
        Remove-PhReceiveConnector 'App relay'
        Retry-PhQueue supplier.example
        (Invoke-Posthouse DeleteConnector @{ name = 'Values'; options = @{ reason = 'unused' } }).dry_run
    }
    $said = & $changes -WhatIf 6>&1 3>&1
    Assert-Like "$said" '*Other would be created*10.1.1.2 would be created*127.0.50.9 * would be refused*tried now: 1 True'
    Assert-Like (Get-Failure { New-PhReceiveConnector Values -RemoteIPRanges 10.1.1.1 -WhatIf }) '*PH-CONN-002*'
    Assert-Equal (Get-Revision) $before
}

function Test-TheGuardCanBeOverriddenOnRecord {
    $wide = @{ Identity = 'App relay'; RemoteIPRanges = @{ Add = '10.128.0.0/9' } }
    Assert-Like (Get-Failure { Set-PhReceiveConnector @wide }).FullyQualifiedErrorId 'PH-ALLOW-007,Set-PhReceiveConnector'
    Assert-Like (Set-PhReceiveConnector @wide -AcceptRisk -Reason lab 3>&1) '*guard overridden*'
    Set-PhReceiveConnector 'App relay' -RemoteIPRanges @{ Remove = '10.128.0.0/9' }
}

# More ranges than ListConnectors shows, and more than one page of ListAllowlistEntries.
function Test-AppendingKeepsAllRanges {
    $addresses = (0..1099).ForEach({ "10.2.$($_ -shr 8).$($_ % 256)" })
    $null = New-PhReceiveConnector Many -RemoteIPRanges $addresses -PermissionGroups AnonymousUsers 3>$null
    $noted = @{ connector = 'Many'; ranges = '10.2.0.0', '10.2.4.75'; note = 'kept'; expires_in_secs = 86400 }
    $null = Invoke-Posthouse AddAllowlistEntries $noted
    $before = (Invoke-Posthouse ListAllowlistEntries @{ text = 'kept' }).entries.expires_at

    $ranges = (Get-PhReceiveConnector Many).RemoteIPRanges
    Assert-Equal $ranges.Count 1100
    Set-PhReceiveConnector Many -RemoteIPRanges ($ranges + '10.3.0.1') -WarningAction Stop
    Assert-Equal ((Invoke-Posthouse ListConnectors).connectors | Where-Object name -EQ Many).range_count 1101
    Assert-Equal (Invoke-Posthouse ListAllowlistEntries @{ text = 'kept' }).entries.expires_at $before
    Assert-Equal $before.Count 2

    'Many' | Remove-PhReceiveConnector -Confirm:$false 3>$null
    Assert-Equal (Get-PhReceiveConnector Ma*) $null
}

function Test-AnOutdatedListIsRefused {
    $ranges = (Get-PhReceiveConnector Values).RemoteIPRanges
    $null = Invoke-Posthouse PutConnector @{ connector = @{ name = 'Values'; comment = 'by a colleague' } }
    Assert-Like (Get-Failure { Set-PhReceiveConnector values -RemoteIPRanges ($ranges + '10.1.2.1') }) '*PH-REV-001*'

    # The session's own changes are no conflict.
    Get-PhReceiveConnector Values | Set-PhReceiveConnector -Comment mine
    Set-PhReceiveConnector Values -RemoteIPRanges ($ranges + '10.1.2.1')
    Assert-Equal (Get-PhReceiveConnector Values).RemoteIPRanges ($ranges + '10.1.2.1')

    $null = Invoke-Posthouse AddAllowlistEntries @{ connector = 'Values'; ranges = @('10.1.2.9') }
    Assert-Like (Get-Failure { Set-PhReceiveConnector Values -RemoteIPRanges $ranges }) '*PH-REV-001*'
    Set-PhReceiveConnector Values -RemoteIPRanges @{ Remove = '10.1.2.9' } 3>$null
}

function Test-AnOperatorChangesOnlyRanges {
    $null = Connect-Posthouse $Console -TokenFile otto.toml
    try {
        Set-PhReceiveConnector Values -RemoteIPRanges @{ Add = '10.1.3.1', '10.1.3.2'; Remove = '10.1.2.1' }
        Assert-Equal (Get-PhReceiveConnector Values).RemoteIPRanges ('10.1.0.1-10.1.0.9', '10.1.3.1', '10.1.3.2')
        Assert-Equal (Get-Failure { Set-PhReceiveConnector Values -Comment x }).CategoryInfo.Category PermissionDenied
    } finally {
        $null = Connect-Posthouse $Console -TokenFile anna.toml
    }
}

# ---- Tracking and queues ---------------------------------------------------------------------------------------------

function Test-SearchesFollowAllPages {
    $start = Get-Date
    # One node gets several pages of messages, and the last message may go to another node.
    $null = Send-Mail 127.0.50.7 (1..6).ForEach({ "defer-$_@pages.example" }) -Subject '2027-01-01T10:00:00Z'
    $null = Send-Mail 127.0.50.7 defer-7@pages.example
    Wait-Until { @(Get-PhMessageTrackingLog -Recipients '@pages.example' -EventId DEFER).Count -ge 7 }
    Wait-Until { @(Get-PhMessage | Where-Object Status -EQ Retry).Count -eq 8 }
    & (Get-Module Posthouse) { $script:PageSize = 2 }

    $received = Get-PhMessageTrackingLog -Start $start -EventId RECEIVE
    Assert-Equal $received.Recipients (1..7).ForEach({ "defer-$_@pages.example" })
    Assert-Equal $received[0].MessageSubject '2027-01-01T10:00:00Z'
    Assert-Equal ([Math]::Abs(($received[0].Timestamp - $start).TotalMinutes) -lt 5) $true
    Assert-Equal (Get-PhMessageTrackingLog -End $start -Recipients '@pages.example') $null
    Assert-Equal (Get-PhMessageTrackingLog -MessageId $received[2].MessageId -EventId RECEIVE).Identity $received[2].Identity
    $overlapping = 'defer-1@pages.example', '@pages.example', 'office@partner.example'
    Assert-Equal (Get-PhMessageTrackingLog -Recipients $overlapping -EventId RECEIVE).Count 8

    $newest = Get-PhMessageTrackingLog -EventId RECEIVE -ResultSize 3 -WarningVariable warnings 3>$null
    Assert-Equal $newest.Identity $received[4..6].Identity
    Assert-Like $warnings '*-ResultSize Unlimited*'

    Assert-Equal (Get-PhQueue).ForEach({ "$_ $($_.MessageCount)" }) ('pages.example 7', 'supplier.example 1')
    Assert-Equal (Get-PhQueue pages.* | Get-PhMessage -ResultSize Unlimited).Identity $received.Identity
    Assert-Equal (Get-PhMessage -ResultSize 3 3>$null).Count 3
    Assert-Equal (Get-PhMessage $received[3].Identity).Recipients 'defer-4@pages.example'

    Get-PhQueue | Retry-PhQueue
    Wait-Until { (Get-PhMessage -Queue pages.example | Where-Object RetryCount -GE 2).Count -eq 7 }
    Assert-Like (Retry-PhQueue nowhere.example 3>&1) 'No message*'
}

function Test-ASilentNodeIsNamed {
    $searches = { Get-PhMessageTrackingLog }, { Get-PhQueue }, { Get-PhMessage }, { Invoke-Posthouse QueueSummary }
    foreach ($search in $searches) {
        Assert-Like "$(& $search 3>&1)" '*node n3*'
    }
    Assert-Like (Get-Failure { Get-PhMessageTrackingLog -WarningAction Stop 3>$null }) '*node n3*'
}

# ---- The connection --------------------------------------------------------------------------------------------------

function Test-SecretsAreNeverPrinted {
    $token = (Select-String '^token = "(.*)"' anna.toml).Matches[0].Groups[1].Value
    $password = 'correct horse battery'
    Set-Content wrong.txt "${token}x"
    Set-Content two.txt $token, $token
    Set-Content utf16.txt $token -Encoding Unicode
    $Error.Clear()

    $said = & {
        Connect-Posthouse $Console -TokenFile utf16.txt -Verbose -Debug
        Connect-Posthouse $Console -Token (ConvertTo-SecureString $token -AsPlainText) -Verbose -Debug
        $request = @{ create = $true; password = $password; credential = @{ user = '' } }
        Get-Failure { Invoke-Posthouse PutCredential $request -Verbose -Debug }
        Get-Failure { Invoke-Posthouse PutCredential (ConvertTo-Json $request) }
        Get-Failure { Connect-Posthouse $Console -Token $token }
        Get-Failure { Connect-Posthouse $Console -TokenFile $token }
        Get-Failure { Connect-Posthouse $Console $token }
        Get-Failure { Connect-Posthouse $Console -TokenFile two.txt }
        Get-Failure { Connect-Posthouse $Console -TokenFile wrong.txt -Verbose -Debug }
    } *>&1
    $text = $said, (Get-Error -Newest 100), ($Error.TargetObject | Format-List) | Out-String -Width 1000
    Assert-Like $text '*POST *PH-AUTH-001*'
    Assert-Equal ($text.Contains($token.Substring(5)), $text.Contains($password)) ($false, $false)

    # Otherwise a script would go on with the cluster of the earlier connection.
    Assert-Like (Get-Failure { Get-PhQueue }) '*Run Connect-Posthouse*'
}

function Test-AnUnknownCAIsRefused {
    $failure = Get-Failure { Connect-Posthouse $Console -TokenFile anna.toml }
    Assert-Like $failure '*Cause: *certificate*Fix: *trusted roots*'
    Assert-Like (Get-Failure { Connect-Posthouse $Console -TokenFile anna.toml -SkipCertificateCheck }) '*takes only*'
}

function Test-PlainHttpIsRefused {
    # The check of the address comes before the missing file, and so before any connection.
    Assert-Like (Get-Failure { Connect-Posthouse http://smtp.corp.example:8443 -TokenFile missing.toml }) '*https://*'
}

# ---- The parts -------------------------------------------------------------------------------------------------------

if ($Part -ne 'Healthy') {
    Import-Module $Manifest -WarningAction Stop
}
if ($Part -eq 'NodeDown') {
    $null = Connect-Posthouse $Console -TokenFile anna.toml
}
# Later claims use the connectors and messages of earlier claims.
$claims = switch ($Part) {
    Healthy {
        'PageRunsAsPrinted', 'SyntaxIsThatOfWindowsPowerShell', 'ManifestMatchesTheModule', 'HelpHasExamplesThatFit'
        'ParametersAreThoseOfTheTable', 'ValuesOfExchangeAreTranslated', 'EachPropertyCanBeSetAgain'
        'ASlipChangesNothing', 'ScriptsEndOnlyWhenAsked', 'WhatIfChangesNothing', 'TheGuardCanBeOverriddenOnRecord'
        'AppendingKeepsAllRanges', 'AnOutdatedListIsRefused', 'AnOperatorChangesOnlyRanges'
        'SearchesFollowAllPages', 'SecretsAreNeverPrinted'
    }
    Untrusted { 'AnUnknownCAIsRefused', 'PlainHttpIsRefused' }
    NodeDown { 'ASilentNodeIsNamed' }
}
$failed = 0
foreach ($claim in $claims) {
    $watch = [Diagnostics.Stopwatch]::StartNew()
    try {
        & "Test-$claim"
        "ok      $claim ($($watch.ElapsedMilliseconds) ms)"
    } catch {
        $failed += 1
        "FAILED  $claim`n$_`n$($_.ScriptStackTrace)"
    }
}
if ($failed) {
    exit 1
}
'all claims hold'
