#Requires -Version 5.1
# Manages Posthouse through its JSON API, with the nouns and parameters of Exchange: docs/powershell.md.
#
# The module translates names and units. All rules and defaults of the configuration are in the service.
# This file works without its manifest, because the console offers it as a download. It is ASCII, because Windows
# PowerShell reads a file without a byte order mark in the code page of the system.
#
# Helper functions throw what Format-Problem returns. The trap of each cmdlet reports that as the cmdlet's own error.
# A trap without a type would also catch the end of a pipeline, as by Select-Object -First.

Add-Type -AssemblyName System.Net.Http

# ---- Connection ------------------------------------------------------------------------------------------------------

function Connect-Posthouse {
    <#
    .SYNOPSIS
    Connects this session to a Posthouse cluster.
    .DESCRIPTION
    Checks the address and the token, and keeps both for the other cmdlets. An earlier connection ends, also if the new
    connection fails. This machine must trust the certificate of the console.
    .PARAMETER Uri
    The address of the console, such as https://smtp.corp.example:8443.
    .PARAMETER TokenFile
    The file that "posthousectl api-token create" wrote, or a file that has only the token.
    .PARAMETER Token
    The token as a SecureString. Without -Token and -TokenFile, the cmdlet asks for the token.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Connect-Posthouse https://smtp.corp.example:8443 -TokenFile anna.toml

    Reads the token from its file.
    .EXAMPLE
    Connect-Posthouse https://smtp.corp.example:8443 -Token (Read-Host Token -AsSecureString)

    Asks for the token, and does not show it.
    #>
    [CmdletBinding(DefaultParameterSetName = 'Token')]
    param(
        [Parameter(Mandatory, Position = 0)] [string] $Uri,
        [Parameter(Mandatory, ParameterSetName = 'File')] [string] $TokenFile,
        # Without a type, because PowerShell prints a value that it cannot convert.
        [Parameter(ParameterSetName = 'Token')] $Token,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
    Copy-Preference $PSCmdlet

    Close-Connection
    if ($Unsupported) {
        throw (Format-Problem 'Connect-Posthouse takes only an address, and -TokenFile or -Token.')
    }
    $address = ConvertTo-ApiAddress $Uri
    if ($TokenFile) {
        $Token = Read-TokenFile $TokenFile
    } elseif (-not $PSBoundParameters.ContainsKey('Token')) {
        $Token = Read-Host 'Token' -AsSecureString
    }

    $script:Client = Open-Connection $address $Token
    try {
        $status = Invoke-Call ClusterStatus @{}
    } catch {
        Close-Connection
        throw
    }
    [pscustomobject] @{ Cluster = $status.cluster; Server = $status.answered_by; Healthy = $status.healthy }
}

function Invoke-Posthouse {
    <#
    .SYNOPSIS
    Makes any call of the JSON API.
    .DESCRIPTION
    Sends one request and returns the reply, both with the field names of the API's reference. It does not ask for
    further pages.

    -WhatIf adds options.dry_run to the request. The service refuses that for a call that has no options.
    .PARAMETER Call
    The name of the call, such as ClusterStatus.
    .PARAMETER Request
    The fields of the request. Write a list as @(...), also if it has one element.
    .EXAMPLE
    (Invoke-Posthouse ListDevices @{ state = 'refused' }).devices

    Lists the devices that are refused.
    .EXAMPLE
    Invoke-Posthouse AddAllowlistEntries @{ connector = 'printers'; ranges = @('10.20.44.18'); note = 'Reception' }

    Adds an address with a note.
    #>
    [CmdletBinding(SupportsShouldProcess)]
    param(
        [Parameter(Mandatory, Position = 0)] [ValidatePattern('^\w+$')] [string] $Call,
        # Without a type, because PowerShell prints a value that it cannot convert, and a request may have a password.
        [Parameter(Position = 1)] $Request = @{}
    )
    trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
    Copy-Preference $PSCmdlet

    if ($Request -isnot [Collections.IDictionary]) {
        throw (Format-Problem "-Request takes a hashtable, such as @{ state = 'refused' }.")
    }
    if ($WhatIfPreference) {
        $options = @{}
        if ($Request['options']) {
            $options += $Request['options']
        }
        $options.dry_run = $true
        $Request = @{} + $Request
        $Request.options = $options
    } elseif (-not $PSCmdlet.ShouldProcess($Call)) {
        return
    }

    $reply = Invoke-Call $Call $Request
    Write-Omission @($reply)
    $reply
}

# ---- Receive connectors ----------------------------------------------------------------------------------------------

function Get-PhReceiveConnector {
    <#
    .SYNOPSIS
    Lists receive connectors.
    .DESCRIPTION
    Returns connectors with the property names of Exchange, and with all their ranges. Sizes are in bytes. The property
    Relay tells where clients without a login may send: External, Internal or None.
    .PARAMETER Identity
    The name of a connector, or a pattern with wildcards. Without it, all connectors are listed.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Get-PhReceiveConnector printers | Format-List *

    Shows all properties of one connector.
    .EXAMPLE
    Get-PhReceiveConnector | Where-Object Relay -eq External

    Lists the connectors that relay without a login.
    #>
    [CmdletBinding(PositionalBinding = $false)]
    param(
        [Parameter(Position = 0, ValueFromPipeline, ValueFromPipelineByPropertyName)]
        [ValidateNotNullOrEmpty()] [SupportsWildcards()] [string] $Identity = '*',
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    process {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $ConnectorAlternatives
        $all = (Invoke-Call ListConnectors @{}).connectors
        # A name may have brackets, which are also wildcards.
        $found = @($all | Where-Object { $_.name -eq $Identity })
        if (-not $found) {
            $found = @($all | Where-Object { $_.name -like $Identity })
        }
        if (-not $found -and $Identity -notmatch '[*?]') {
            $text = "There is no connector `"$Identity`". Get-PhReceiveConnector lists all connectors."
            $PSCmdlet.WriteError((Format-Problem $text -Id ConnectorNotFound -Category ObjectNotFound))
        }
        foreach ($connector in $found) {
            $shown = ConvertFrom-ApiConnector $connector
            $script:LastRead[$connector.name] = @{ Revision = $connector.revision; Ranges = "$($shown.RemoteIPRanges)" }
            $shown
        }
    }
}

function New-PhReceiveConnector {
    <#
    .SYNOPSIS
    Creates a receive connector.
    .DESCRIPTION
    Creates a connector for the whole cluster, and returns it. The settings are the parameters of Exchange's
    New-ReceiveConnector, and -Rights in place of Add-ADPermission. "Get-Command New-PhReceiveConnector -Syntax" lists
    them. Clients may send only after -PermissionGroups or -Rights allows it.

    With -WhatIf the service checks the change, and does not make it.
    .PARAMETER Name
    The name of the new connector.
    .PARAMETER Reason
    Why the change is made. The history keeps it.
    .PARAMETER AcceptRisk
    Overrides the open-relay guard. It needs -Reason.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    New-PhReceiveConnector 'App relay' -RemoteIPRanges 10.20.50.7, 10.20.50.8 -PermissionGroups AnonymousUsers

    Lets two servers send to the accepted domains.
    .EXAMPLE
    New-PhReceiveConnector erp -RemoteIPRanges 10.30.4.11 -PermissionGroups AnonymousUsers -Rights anonymous:accept_any_recipient

    Lets one server send to any domain.
    #>
    [CmdletBinding(SupportsShouldProcess, PositionalBinding = $false)]
    param(
        [Parameter(Mandatory, Position = 0)] [string] $Name,
        [string] $Reason,
        [switch] $AcceptRisk,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    dynamicparam { Get-SettingParameter }
    end {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $ConnectorAlternatives
        $connector = ConvertTo-ApiConnector $Name $PSBoundParameters
        $options = @{ reason = $Reason; accept_risk = $AcceptRisk.IsPresent }
        if (-not $WhatIfPreference -and -not $PSCmdlet.ShouldProcess($Name)) {
            return
        }

        Invoke-Change @{ put_connector = @{ create = $true; connector = $connector; options = $options } }
        if (-not $WhatIfPreference) {
            Get-PhReceiveConnector $Name
        }
    }
}

function Set-PhReceiveConnector {
    <#
    .SYNOPSIS
    Changes a receive connector.
    .DESCRIPTION
    Changes the settings that you name, all or none. The settings are the parameters of Exchange's Set-ReceiveConnector,
    and -Rights in place of Add-ADPermission. "Get-Command Set-PhReceiveConnector -Syntax" lists them.

    -RemoteIPRanges takes @{Add=...}, @{Remove=...}, or the whole list. Ranges that stay keep their notes and expiry. A
    whole list is refused if the connector or its ranges were changed after this session read them. Every other list
    replaces the old list.

    With -WhatIf the service checks the change and names the devices that it would stop, and does not make it.
    .PARAMETER Identity
    The name of the connector, or a connector from Get-PhReceiveConnector.
    .PARAMETER Reason
    Why the change is made. The history keeps it.
    .PARAMETER AcceptRisk
    Overrides the open-relay guard. It needs -Reason.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Set-PhReceiveConnector printers -RemoteIPRanges @{ Add = '10.20.32.9' } -Reason T-4711

    Adds an address.
    .EXAMPLE
    Set-PhReceiveConnector printers -Rights 'NT AUTHORITY\ANONYMOUS LOGON:ms-Exch-SMTP-Accept-Any-Recipient'

    Allows relay without a login.
    .EXAMPLE
    Get-PhReceiveConnector | Set-PhReceiveConnector -MaxMessageSize 50MB -ConnectionTimeout 00:20:00 -WhatIf

    Tries a change of all connectors.
    #>
    [CmdletBinding(SupportsShouldProcess, PositionalBinding = $false)]
    param(
        [Parameter(Mandatory, Position = 0, ValueFromPipeline, ValueFromPipelineByPropertyName)] [string] $Identity,
        [string] $Reason,
        [switch] $AcceptRisk,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    dynamicparam { Get-SettingParameter }
    process {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $ConnectorAlternatives
        $name = Resolve-ConnectorName $Identity
        $options = @{ reason = $Reason; accept_risk = $AcceptRisk.IsPresent }
        $changes = @(ConvertTo-ConnectorChange $name $PSBoundParameters $options)
        if (-not $WhatIfPreference -and -not $PSCmdlet.ShouldProcess($name)) {
            return
        }

        Invoke-Change $changes
        if (-not $WhatIfPreference) {
            $script:LastRead.Remove($name)
        }
    }
}

function Remove-PhReceiveConnector {
    <#
    .SYNOPSIS
    Deletes a receive connector with its ranges.
    .DESCRIPTION
    Asks first, unless you add -Confirm:$false. The clients of the connector then get the connector with the next wider
    range.

    With -WhatIf the service checks the change and names the devices that it would stop, and does not make it.
    .PARAMETER Identity
    The name of the connector, or a connector from Get-PhReceiveConnector.
    .PARAMETER Reason
    Why the change is made. The history keeps it.
    .PARAMETER AcceptRisk
    Overrides the open-relay guard. It needs -Reason.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Remove-PhReceiveConnector 'App relay' -WhatIf

    Shows which devices would be refused without the connector.
    #>
    [CmdletBinding(SupportsShouldProcess, ConfirmImpact = 'High', PositionalBinding = $false)]
    param(
        [Parameter(Mandatory, Position = 0, ValueFromPipeline, ValueFromPipelineByPropertyName)] [string] $Identity,
        [string] $Reason,
        [switch] $AcceptRisk,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    process {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $ConnectorAlternatives
        $name = Resolve-ConnectorName $Identity
        $options = @{ reason = $Reason; accept_risk = $AcceptRisk.IsPresent }
        if (-not $WhatIfPreference -and -not $PSCmdlet.ShouldProcess($name)) {
            return
        }

        Invoke-Change @{ delete_connector = @{ name = $name; options = $options } }
    }
}

# ---- Tracking and queues ---------------------------------------------------------------------------------------------

function Get-PhMessageTrackingLog {
    <#
    .SYNOPSIS
    Searches message tracking on all nodes.
    .DESCRIPTION
    Returns the events of the messages that match, the oldest first. It warns if a node does not answer, or if records
    may be missing.
    .PARAMETER Start
    Only messages that were accepted at this time or later. Without it, the service searches the last day.
    .PARAMETER End
    Only messages that were accepted before this time. For a time before the last day, give -Start too.
    .PARAMETER Sender
    The envelope sender, or a whole domain as '@corp.example'.
    .PARAMETER Recipients
    One or more recipients, or whole domains as '@partner.example'.
    .PARAMETER MessageSubject
    A part of the subject.
    .PARAMETER MessageId
    The Message-ID of the header.
    .PARAMETER EventId
    Only these events. SEND is the delivery to the next hop. The property Event has Posthouse's own, finer name.
    .PARAMETER Server
    Only messages that this node accepted or took over.
    .PARAMETER ResultSize
    The largest number of events, or Unlimited. The default is 1000, as in Exchange. The newest events are returned.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Get-PhMessageTrackingLog -Sender scan@corp.example -Start (Get-Date).AddHours(-2)

    Shows what became of a scanner's messages.
    .EXAMPLE
    Get-PhMessageTrackingLog -EventId FAIL -ResultSize Unlimited | Format-Table Timestamp, Recipients, RecipientStatus

    Lists the failures of the last day, with the replies of the next hops.
    #>
    [CmdletBinding(PositionalBinding = $false)]
    [Diagnostics.CodeAnalysis.SuppressMessageAttribute('PSAvoidAssignmentToAutomaticVariable', '',
        Justification = 'Exchange has the parameter Sender.')]
    param(
        [datetime] $Start,
        [datetime] $End,
        [ValidateNotNullOrEmpty()] [string] $Sender,
        [ValidateNotNullOrEmpty()] [string[]] $Recipients = @(''),
        [ValidateNotNullOrEmpty()] [string] $MessageSubject,
        [ValidateNotNullOrEmpty()] [string] $MessageId,
        [ValidateSet('RECEIVE', 'SEND', 'DEFER', 'FAIL', 'DSN', 'REDIRECT', 'RESUBMIT', 'DROP', 'POISONMESSAGE', 'INFO')]
        [string[]] $EventId,
        [ValidateNotNullOrEmpty()] [string] $Server,
        [string] $ResultSize = '1000',
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
    Copy-Preference $PSCmdlet

    Assert-Supported $Unsupported $SearchAlternatives
    $rowsMax = ConvertTo-RowCount $ResultSize
    $filter = @{ sender = $Sender; subject = $MessageSubject; message_id = $MessageId; node = $Server }
    $request = @{ letters = $filter; in_pages = $true; limit = $PageSize }
    if ($Start) {
        $request.since_ms = ([DateTimeOffset] $Start).ToUnixTimeMilliseconds()
    }
    if ($End) {
        $request.until_ms = ([DateTimeOffset] $End).ToUnixTimeMilliseconds()
    }

    $pages = [Collections.Generic.List[object]]::new()
    $rows = [Collections.Generic.List[object]]::new()
    # A message may have several of the recipients.
    $seen = [Collections.Generic.HashSet[string]]::new()
    foreach ($recipient in $Recipients) {
        $filter.recipient = $recipient
        $request.after = @{}
        do {
            $page = Invoke-Call MessageTrace $request
            $pages.Add($page)
            $request.after = $page.more
            foreach ($message in $page.messages) {
                $isNew = $seen.Add("$($message.id) $($message.node)")
                if ($isNew) {
                    $rows.AddRange(@(ConvertFrom-TracedMessage $message $EventId))
                }
            }
        } while ((Test-NextPage $page) -and -not (Test-ResultSize $rows $rowsMax $page.back_to))
    }

    Write-Omission $pages
    if ($rows.Count -gt $rowsMax) {
        Write-Warning "There are more than $rowsMax events. Narrow the search, or add -ResultSize Unlimited."
    }
    Get-InTimeOrder $rows | Select-Object -Last $rowsMax
}

function Get-PhQueue {
    <#
    .SYNOPSIS
    Counts the queued messages for each recipient domain.
    .DESCRIPTION
    A queue is a recipient domain for which messages wait, on any node. The largest queue comes first. LastError is that
    of the oldest message.
    .PARAMETER Identity
    A recipient domain, or a pattern with wildcards.
    .PARAMETER Server
    Only the messages on this node.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Get-PhQueue | Where-Object MessageCount -gt 100

    Lists the domains for which many messages wait.
    #>
    [CmdletBinding(PositionalBinding = $false)]
    param(
        [Parameter(Position = 0)] [ValidateNotNullOrEmpty()] [SupportsWildcards()] [string] $Identity = '*',
        [ValidateNotNullOrEmpty()] [string] $Server,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
    Copy-Preference $PSCmdlet

    Assert-Supported $Unsupported $SearchAlternatives
    $filter = @{ node = $Server; in_pages = $true }
    $pages = @(do {
        $page = Invoke-Call QueueShape @{ by = 'domain'; filter = $filter }
        $filter.after = $page.more
        $page
    } while (Test-NextPage $page))

    Write-Omission $pages
    $domains = $pages | ForEach-Object { $_.rows } | Where-Object key -Like $Identity | Group-Object key
    $queues = foreach ($domain in $domains) {
        [pscustomobject] @{
            PSTypeName    = 'Posthouse.Queue'
            Identity      = $domain.Name
            NextHopDomain = $domain.Name
            MessageCount  = [long] ($domain.Group | Measure-Object total -Sum).Sum
            LastError     = $domain.Group[0].last_error
        }
    }
    $queues | Sort-Object MessageCount -Descending
}

function Get-PhMessage {
    <#
    .SYNOPSIS
    Lists queued messages.
    .DESCRIPTION
    Returns the messages that wait on any node, the oldest first. It warns if a node does not answer.
    .PARAMETER Identity
    The id of a message.
    .PARAMETER Queue
    A recipient domain, or a queue from Get-PhQueue.
    .PARAMETER Server
    Only the messages on this node.
    .PARAMETER ResultSize
    The largest number of messages, or Unlimited. The default is 1000, as in Exchange.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Get-PhMessage -Queue partner.example | Format-Table FromAddress, Recipients, LastError

    Shows why the messages for one domain wait.
    #>
    [CmdletBinding(PositionalBinding = $false)]
    param(
        [Parameter(Position = 0)] [ValidateNotNullOrEmpty()] [string] $Identity,
        [Parameter(ValueFromPipelineByPropertyName)] [Alias('NextHopDomain')] [ValidateNotNullOrEmpty()] [string] $Queue,
        [ValidateNotNullOrEmpty()] [string] $Server,
        [string] $ResultSize = '1000',
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    process {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $SearchAlternatives
        $rowsMax = ConvertTo-RowCount $ResultSize
        $request = @{ domain = $Queue; node = $Server; in_pages = $true; limit = $PageSize }
        if ($Identity) {
            $request.ids = @($Identity)
        }

        $count = 0
        $pages = @(do {
            $page = Invoke-Call QueueList $request
            $request.after = $page.more
            $count += $page.messages.Count
            $page
        } while ((Test-NextPage $page) -and $count -le $rowsMax))

        Write-Omission $pages
        if ($count -gt $rowsMax) {
            Write-Warning "There are more than $rowsMax messages. Narrow the search, or add -ResultSize Unlimited."
        }
        $messages = $pages | ForEach-Object { $_.messages } | Sort-Object received_at, id
        foreach ($message in $messages | Select-Object -First $rowsMax) {
            ConvertFrom-QueuedMessage $message
        }
    }
}

# Import-Module warns of a function with the verb Retry, but not of an alias.
function Invoke-PhQueueRetry {
    <#
    .SYNOPSIS
    Tries the queued messages for a domain now. Its alias is Retry-PhQueue.
    .DESCRIPTION
    Starts the next delivery attempt without waiting for the retry schedule. Held messages stay held.

    With -WhatIf the service counts the messages, and does not try them.
    .PARAMETER Identity
    A recipient domain, or a queue from Get-PhQueue.
    .PARAMETER Server
    Only the messages on this node.
    .PARAMETER Reason
    Why the messages are tried. The audit log keeps it.
    .PARAMETER Unsupported
    Not for use. It collects unknown arguments for the error message.
    .EXAMPLE
    Retry-PhQueue partner.example

    Tries the messages for one domain.
    .EXAMPLE
    Get-PhQueue | Retry-PhQueue

    Tries all messages.
    #>
    [CmdletBinding(SupportsShouldProcess, PositionalBinding = $false)]
    [Alias('Retry-PhQueue')]
    param(
        [Parameter(Mandatory, Position = 0, ValueFromPipeline, ValueFromPipelineByPropertyName)] [string] $Identity,
        [ValidateNotNullOrEmpty()] [string] $Server,
        [string] $Reason,
        [Parameter(ValueFromRemainingArguments, DontShow)] $Unsupported
    )
    process {
        trap [InvalidOperationException] { Exit-Cmdlet $PSCmdlet $_ }
        Copy-Preference $PSCmdlet

        Assert-Supported $Unsupported $SearchAlternatives
        if (-not $WhatIfPreference -and -not $PSCmdlet.ShouldProcess($Identity)) {
            return
        }

        $request = @{ domain = $Identity; node = $Server; options = @{ reason = $Reason; dry_run = [bool] $WhatIfPreference } }
        $pages = @(do {
            $page = Invoke-Call QueueRetry $request
            $request.after = $page.more
            $page
        } while (Test-NextPage $page))

        Write-Omission $pages
        $count = ($pages | Measure-Object changed -Sum).Sum
        if ($WhatIfPreference) {
            Write-WhatIf "messages for $Identity that would be tried now: $count"
        } elseif ($count -eq 0) {
            Write-Warning "No message for $Identity waits for a retry. Get-PhMessage shows the status of each message."
        }
    }
}

# ---- Exchange's parameters -------------------------------------------------------------------------------------------

# Parameter, field of the API, and kind of value. A test compares the rows with docs/exchange-parameters.md.
$Settings = ConvertFrom-Csv -Delimiter ' ' -Header Parameter, Field, Kind -InputObject (@'
Bindings                                  bindings                                       List
RemoteIPRanges                            remote_ip_ranges                               List
Enabled                                   enabled                                        Bool
Comment                                   comment                                        Text
Fqdn                                      fqdn                                           Text
DefaultDomain                             default_domain                                 Text
AuthMechanism                             auth_mechanism                                 Words
PermissionGroups                          permission_groups                              Words
Rights                                    rights                                         List
RequireTLS                                require_tls                                    Bool
TlsCertificateName                        tls_certificate_name                           Text
MaxLogonFailures                          max_logon_failures                             Number
AuthTarpitInterval                        auth_tarpit_interval_ms                        Milliseconds
MaxMessageSize                            max_message_size                               Size
MaxHeaderSize                             max_header_size                                Size
MaxRecipientsPerMessage                   max_recipients_per_message                     Number
MaxHopCount                               max_hop_count                                  Number
MaxLocalHopCount                          max_local_hop_count                            Number
MaxInboundConnection                      max_inbound_connection                         Limit
MaxInboundConnectionPerSource             max_inbound_connection_per_source              Limit
MaxInboundConnectionPercentagePerSource   max_inbound_connection_percentage_per_source   Number
MessageRateLimit                          message_rate_limit                             Limit
MessageRateSource                         message_rate_source                            Word
TarpitInterval                            tarpit_interval_ms                             Milliseconds
ConnectionTimeout                         connection_timeout_secs                        Seconds
ConnectionInactivityTimeout               connection_inactivity_timeout_secs             Seconds
MaxProtocolErrors                         max_protocol_errors                            Limit
ProtocolLoggingLevel                      protocol_logging_level                         Word
Banner                                    banner                                         Text
SizeEnabled                               size_enabled                                   Word
PipeliningEnabled                         pipelining_enabled                             Bool
ChunkingEnabled                           chunking_enabled                               Bool
EightBitMimeEnabled                       eight_bit_mime_enabled                         Bool
BinaryMimeEnabled                         binary_mime_enabled                            Bool
DeliveryStatusNotificationEnabled         delivery_status_notification_enabled           Bool
EnhancedStatusCodesEnabled                enhanced_status_codes_enabled                  Bool
SmtpUtf8Enabled                           smtp_utf8_enabled                              Bool
BareLinefeedRejectionEnabled              bare_linefeed_rejection_enabled                Bool
RequireEHLODomain                         require_ehlo_domain                            Bool
RejectReservedTopLevelRecipientDomains    reject_reserved_top_level_recipient_domains    Bool
RejectReservedSecondLevelRecipientDomains reject_reserved_second_level_recipient_domains Bool
RejectSingleLabelRecipientDomains         reject_single_label_recipient_domains          Bool
'@ -replace ' +', ' ')

# Parameters of Exchange that have no counterpart, each with what to do instead.
$InsteadOfUsage = 'Leave it out, and say who may send with -PermissionGroups, -AuthMechanism and -Rights.'
$ConnectorAlternatives = @{
    Name                     = 'Select a connector with -Identity. To rename it, remove it and create it again.'
    Server                   = 'Leave it out: a connector belongs to the whole cluster.'
    Usage                    = $InsteadOfUsage
    Custom                   = $InsteadOfUsage
    Client                   = $InsteadOfUsage
    Internal                 = $InsteadOfUsage
    Internet                 = $InsteadOfUsage
    Partner                  = $InsteadOfUsage
    TransportRole            = 'Leave it out: a node has one process for all services.'
    ServiceDiscoveryFqdn     = 'Leave it out: it is for mailbox servers. -Fqdn sets the name in the greeting.'
    AdvertiseClientSettings  = 'Leave it out: it is for webmail.'
    DomainController         = 'Leave it out: the configuration is not in Active Directory.'
    TlsDomainCapabilities    = 'Leave it out: it is for hybrid deployments.'
    DomainSecureEnabled      = 'Use -AuthMechanism Tls, ClientCertificate, which maps a certificate to a credential.'
    ExtendedProtectionPolicy = 'Leave it out: it is for Integrated authentication. -RequireTLS $true protects logins.'
    EnableAuthGSSAPI         = 'Use -AuthMechanism Tls, BasicAuth, BasicAuthRequireTLS: GSSAPI is not supported.'
    SuppressXAnonymousTls    = 'Leave it out: X-ANONYMOUSTLS is not offered.'
    MaxAcknowledgementDelay  = 'Leave it out: a 250 always follows the sync to disk.'
    OrarEnabled              = 'Leave it out: it is for X.400.'
    LongAddressesEnabled     = 'Leave it out: it is for X.400.'
}
$SearchAlternatives = @{
    Filter            = 'Pipe the output of Get-PhQueue or Get-PhMessage to Where-Object.'
    SortOrder         = 'Pipe the output to Sort-Object.'
    Resubmit          = 'Leave it out: each attempt uses the current routes.'
    InternalMessageId = 'Use -MessageId, or pipe the output to Where-Object InternalMessageId.'
    NetworkMessageId  = 'Use -MessageId.'
    Source            = 'Use -EventId.'
    DomainController  = $ConnectorAlternatives.DomainController
}

# The parameters that New-PhReceiveConnector and Set-PhReceiveConnector share.
function Get-SettingParameter {
    $parameters = [Management.Automation.RuntimeDefinedParameterDictionary]::new()
    foreach ($setting in $Settings) {
        $type = switch ($setting.Kind) {
            Bool { [bool] }
            { $_ -in 'List', 'Words' } { [object] }
            default { [string] }
        }
        $attributes = [Attribute[]] [Parameter]::new()
        $parameter = [Management.Automation.RuntimeDefinedParameter]::new($setting.Parameter, $type, $attributes)
        $parameters.Add($setting.Parameter, $parameter)
    }
    $parameters
}

# Refuses the arguments that no parameter has taken.
function Assert-Supported($Arguments, $Alternatives) {
    if ($null -eq $Arguments) {
        return
    }
    $lines = foreach ($name in @($Arguments) -match '^-\w+:?$' -replace '[-:]') {
        if ($Alternatives.ContainsKey($name)) {
            "-$name has no counterpart in Posthouse. $($Alternatives[$name])"
        } else {
            "-$name is not a parameter of this cmdlet. Get-Command -Syntax lists the parameters."
        }
    }
    if (-not $lines) {
        $lines = "No parameter takes `"$Arguments`". Put commas between the elements of a list, and quotes around a text."
    }
    throw (Format-Problem ($lines -join "`n") -Id UnsupportedParameter)
}

# ---- From PowerShell to the API --------------------------------------------------------------------------------------

# Names in PowerShell ignore case, and names in the API do not. The service refuses a name that is unknown or ambiguous.
function Resolve-ConnectorName([string] $Identity) {
    $names = @((Invoke-Call ListConnectors @{}).connectors.name) -eq $Identity
    if ($names.Count -eq 1) { $names[0] } else { $Identity }
}

# The elements of ChangeConfiguration for the parameters of Set-PhReceiveConnector.
function ConvertTo-ConnectorChange([string] $Name, $Parameters, $Options) {
    $others = @{} + $Parameters
    $ranges = $others['RemoteIPRanges']
    $changesSingleRanges = $ranges -is [Collections.IDictionary]
    if ($changesSingleRanges) {
        $others.Remove('RemoteIPRanges')
        if ($ranges.Count -eq 0 -or ($ranges.Keys | Where-Object { $_ -notin 'Add', 'Remove' })) {
            throw (Format-Problem '-RemoteIPRanges takes a list, or a hashtable with the keys Add and Remove.')
        }
        foreach ($key in $ranges.Keys | Sort-Object) {
            $request = @{ connector = $Name; ranges = ConvertTo-ApiValue RemoteIPRanges List $ranges[$key]; options = $Options }
            if ($key -eq 'Add') { @{ add_allowlist_entries = $request } } else { @{ remove_allowlist_entries = $request } }
        }
    }

    $connector = ConvertTo-ApiConnector $Name $others
    $read = $script:LastRead[$Name]
    if ($read -and $connector.ContainsKey('remote_ip_ranges')) {
        Assert-SameRange $Name $read.Ranges
        $Options = $Options + @{ if_revision = $read.Revision }
    }
    # An operator may change ranges, but no settings.
    $hasSettings = $connector.Count -gt 1
    if ($hasSettings -or -not $changesSingleRanges) {
        @{ put_connector = @{ connector = $connector; options = $Options } }
    }
}

# The revision of a connector does not count changes of single ranges.
function Assert-SameRange([string] $Name, [string] $RangesRead) {
    $present = (Invoke-Call ListConnectors @{}).connectors | Where-Object { $_.name -ceq $Name }
    if ($present -and "$((ConvertFrom-ApiConnector $present).RemoteIPRanges)" -ne $RangesRead) {
        $text = "The ranges of connector `"$Name`" were changed after this session read them. Read them again. (PH-REV-001)"
        throw (Format-Problem $text -Id PH-REV-001 -Category InvalidOperation)
    }
}

function ConvertTo-ApiConnector([string] $Name, $Parameters) {
    $connector = @{ name = $Name }
    foreach ($setting in $Settings) {
        if ($Parameters.ContainsKey($setting.Parameter)) {
            $connector[$setting.Field] = ConvertTo-ApiValue $setting.Parameter $setting.Kind $Parameters[$setting.Parameter]
        }
    }
    $connector
}

function ConvertTo-ApiValue([string] $Parameter, [string] $Kind, $Value) {
    switch ($Kind) {
        Bool { return $Value }
        # $null empties a text. The API would take it for an absent field.
        { $_ -in 'Text', 'Word' } { return "$Value" }
        { $_ -in 'List', 'Words' } {
            if ($Value -isnot [Collections.IDictionary]) {
                # Exchange also takes "Tls, BasicAuth" as one text.
                $elements = foreach ($element in $Value) { "$element".Split(',').Trim() }
                # The comma keeps a list of one element a list.
                return , [string[]] @($elements | Where-Object { $_ })
            }
            $expected = 'the whole list'
        }
        { $_ -in 'Number', 'Limit' } {
            if ($Value -match '^[0-9]{1,18}$') {
                return [long] $Value
            }
            if ($Kind -eq 'Limit' -and $Value -eq 'Unlimited') {
                return 0
            }
            $expected = if ($Kind -eq 'Limit') { 'a number, or Unlimited' } else { 'a number' }
        }
        Size {
            # Exchange prints "36 MB (37,748,736 bytes)".
            if ($Value -match '\(([0-9,]+) bytes\)$') {
                return [long] $Matches[1].Replace(',', '')
            }
            if ($Value -match '^([0-9]+(?:\.[0-9]+)?) ?(B|KB|MB|GB)?$') {
                $unit = @{ '' = 1; B = 1; KB = 1KB; MB = 1MB; GB = 1GB }["$($Matches[2])"]
                return [long] ([double] $Matches[1] * $unit)
            }
            $expected = 'a size such as 50MB'
        }
        { $_ -in 'Seconds', 'Milliseconds' } {
            # PowerShell would read a number without colons as days.
            $time = $Value -as [timespan]
            if ($Value -like '*:*:*' -and $null -ne $time) {
                if ($Kind -eq 'Seconds') { return $time.TotalSeconds } else { return $time.TotalMilliseconds }
            }
            $expected = 'a time such as 00:10:00'
        }
    }
    throw (Format-Problem "-$Parameter takes $expected.")
}

function ConvertTo-RowCount([string] $ResultSize) {
    if ($ResultSize -eq 'Unlimited') {
        return [int]::MaxValue
    }
    if ($ResultSize -notmatch '^[1-9][0-9]{0,8}$') {
        throw (Format-Problem '-ResultSize takes a number above 0, or Unlimited.')
    }
    [int] $ResultSize
}

# ---- From the API to PowerShell --------------------------------------------------------------------------------------

function ConvertFrom-ApiConnector($Connector) {
    $properties = [ordered] @{ PSTypeName = 'Posthouse.ReceiveConnector'; Identity = $Connector.name; Name = $Connector.name }
    foreach ($setting in $Settings) {
        $properties[$setting.Parameter] = ConvertFrom-ApiValue $setting.Kind $Connector.($setting.Field)
    }
    if ($Connector.range_count -gt $Connector.remote_ip_ranges.Count) {
        $properties.RemoteIPRanges = @(Read-Allowlist $Connector.name)
    }
    $properties.Relay = ConvertFrom-ApiValue Word $Connector.relay
    $properties.Warnings = @($Connector.warnings)
    $properties.Revision = $Connector.revision
    [pscustomobject] $properties
}

# All ranges of a connector. ListConnectors has only the first ranges.
function Read-Allowlist([string] $Name) {
    $request = @{ connector = $Name; limit = $PageSize }
    do {
        $page = Invoke-Call ListAllowlistEntries $request
        foreach ($entry in $page.entries) {
            $entry.range
        }
        $request.after_connector = $Name
        $request.after_range = $entry.range
    } while ($page.more)
}

function ConvertFrom-ApiValue([string] $Kind, $Value) {
    switch ($Kind) {
        List { , @($Value) }
        Words { , @($Value | ForEach-Object { ConvertFrom-ApiValue Word $_ }) }
        Word { [cultureinfo]::InvariantCulture.TextInfo.ToTitleCase($Value.Replace('_', ' ')).Replace(' ', '') }
        Limit { if ($Value -eq 0) { 'Unlimited' } else { $Value } }
        Seconds { [timespan]::FromSeconds([double] $Value) }
        Milliseconds { [timespan]::FromMilliseconds([double] $Value) }
        default { $Value }
    }
}

function ConvertFrom-ApiTime($Value) {
    if ($Value) { ([datetime] $Value).ToLocalTime() } else { $null }
}

# Exchange's names of events, as "posthousectl message export" writes them. It writes DEFER for all other events.
$EventIds = @{
    accepted = 'RECEIVE'; delivered = 'SEND'; dsn = 'DSN'; redirected = 'REDIRECT'
    failed = 'FAIL'; expired = 'FAIL'; deleted = 'FAIL'; lost = 'FAIL'
    released = 'RESUBMIT'; resent = 'RESUBMIT'; taken_over = 'RESUBMIT'
    discarded = 'DROP'; purged = 'DROP'; quarantined = 'POISONMESSAGE'; exported = 'INFO'
}

# A row for each event. With $WantedEventIds, only for these.
function ConvertFrom-TracedMessage($Message, $WantedEventIds) {
    foreach ($step in $Message.events) {
        $eventId = if ($EventIds.ContainsKey($step.event)) { $EventIds[$step.event] } else { 'DEFER' }
        if ($WantedEventIds -and $eventId -notin $WantedEventIds) {
            continue
        }
        [pscustomobject] @{
            PSTypeName        = 'Posthouse.MessageTrackingEvent'
            Timestamp         = ConvertFrom-ApiTime $step.time
            EventId           = $eventId
            Event             = $step.event
            Sender            = $Message.sender
            Recipients        = @(if ($step.recipient) { $step.recipient } else { $Message.recipients })
            RecipientStatus   = $step.reply
            MessageSubject    = $Message.decoded_subject
            MessageId         = $Message.message_id
            InternalMessageId = $Message.internal_id_text
            Identity          = $Message.id
            ClientIp          = $Message.client_ip
            ClientHostname    = $Message.helo
            ConnectorId       = $Message.connector
            ServerHostname    = $step.node
            NextHop           = $step.next_hop
            SourceContext     = $step.detail
            TotalBytes        = $Message.size
        }
    }
}

function ConvertFrom-QueuedMessage($Message) {
    [pscustomobject] @{
        PSTypeName        = 'Posthouse.Message'
        Identity          = $Message.id
        Status            = if ($Message.state -eq 'held') { 'Suspended' } else { ConvertFrom-ApiValue Word $Message.state }
        FromAddress       = $Message.sender
        Recipients        = @($Message.recipients)
        InternetMessageId = $Message.message_id
        Size              = $Message.size
        DateReceived      = ConvertFrom-ApiTime $Message.received_at
        NextRetryTime     = ConvertFrom-ApiTime $Message.next_attempt_at
        RetryCount        = $Message.attempts
        LastError         = $Message.last_error
        SourceIP          = $Message.client_ip
        MessageSourceName = $Message.connector
        Server            = $Message.node
    }
}

# Whether more than $RowsMax events lie in the period that is read completely. A quiet node's page reaches further back.
function Test-ResultSize($Rows, [int] $RowsMax, $BackTo) {
    if ($Rows.Count -le $RowsMax) {
        return $false
    }
    $completeSince = ConvertFrom-ApiTime $BackTo
    @($Rows | Where-Object Timestamp -GE $completeSince).Count -gt $RowsMax
}

# Events with the same time keep their order. Sort-Object -Stable is not in Windows PowerShell.
function Get-InTimeOrder([object[]] $Rows) {
    [Linq.Enumerable]::OrderBy($Rows, [Func[object, datetime]] { $args[0].Timestamp.ToUniversalTime() })
}

# The columns that PowerShell shows unless others are asked for. With more than four it would show a list.
Update-TypeData -Force -TypeName Posthouse.ReceiveConnector -DefaultDisplayPropertySet Identity, Bindings, Enabled, Relay
Update-TypeData -Force -TypeName Posthouse.MessageTrackingEvent -DefaultDisplayPropertySet Timestamp, EventId, Sender, Recipients
Update-TypeData -Force -TypeName Posthouse.Queue -DefaultDisplayPropertySet Identity, MessageCount, LastError
Update-TypeData -Force -TypeName Posthouse.Message -DefaultDisplayPropertySet Identity, FromAddress, Status, Recipients
# With these, an object can be the value of -Identity or -Queue.
foreach ($typeName in 'Posthouse.ReceiveConnector', 'Posthouse.Queue', 'Posthouse.Message') {
    Update-TypeData -Force -TypeName $typeName -MemberType ScriptMethod -MemberName ToString -Value { $this.Identity }
}

# ---- Changes, warnings and errors ------------------------------------------------------------------------------------

# Gives a cmdlet the preferences of the script that calls it, unless a parameter sets them. A module does not inherit
# these variables, so a script that runs with -WhatIf would make real changes.
function Copy-Preference($Cmdlet) {
    $variables = @{
        WhatIf        = 'WhatIfPreference'
        Confirm       = 'ConfirmPreference'
        Verbose       = 'VerbosePreference'
        ErrorAction   = 'ErrorActionPreference'
        WarningAction = 'WarningPreference'
    }
    foreach ($parameter in $variables.Keys) {
        if (-not $Cmdlet.MyInvocation.BoundParameters.ContainsKey($parameter)) {
            $name = $variables[$parameter]
            Set-Variable -Name $name -Value $Cmdlet.GetVariableValue($name) -Scope 1 -WhatIf:$false -Confirm:$false
        }
    }
}

# Makes the changes as one revision, and waits until all nodes use it.
function Invoke-Change([object[]] $Changes) {
    $isDryRun = [bool] $WhatIfPreference
    $request = @{ changes = $Changes; atomic = $true; dry_run = $isDryRun; names_devices = $isDryRun }
    $write = (Invoke-Call ChangeConfiguration $request).write
    foreach ($warning in $write.warnings) {
        Write-Warning $warning
    }
    if ($isDryRun) {
        Write-DryRun $write
        return
    }

    try {
        $missing = (Invoke-Call AwaitRevision @{ revision = $write.revision; timeout_ms = $AwaitMilliseconds }).missing
    } catch {
        Write-Warning "The change is stored, but some nodes may not use it yet: $_"
        return
    }
    if ($missing) {
        Write-Warning "The change is stored, but these nodes do not use it yet: $($missing -join ', ')"
    }
}

function Write-DryRun($Write) {
    if (-not $Write.changed) {
        Write-WhatIf 'nothing would change'
    }
    foreach ($difference in $Write.differences) {
        if ($difference.change -ne 'changed') {
            Write-WhatIf "$($difference.object) would be $($difference.change)"
            continue
        }
        foreach ($field in $difference.fields) {
            Write-WhatIf "$($difference.object): $($field.field) would change from `"$($field.before)`" to `"$($field.after)`""
        }
    }
    if ($Write.has_more_differences) {
        Write-WhatIf 'more objects would change'
    }

    if ($Write.stopped) {
        foreach ($device in $Write.stopped.devices) {
            Write-WhatIf "$($device.address) ($($device.helo)) would be refused: $($device.why)"
        }
        if ($Write.stopped.count -gt $Write.stopped.devices.Count) {
            Write-WhatIf "$($Write.stopped.count) devices in all would be refused"
        }
        Write-Omission @($Write.stopped)
    }
}

function Write-WhatIf([string] $Text) {
    Write-Information "What if: $Text" -InformationAction Continue
}

# Warns of what these replies lack.
function Write-Omission($Replies) {
    $warnings = foreach ($reply in $Replies) {
        foreach ($node in $reply.unreachable) {
            "Node $node did not answer, so its part is missing."
        }
        foreach ($node in $reply.arriving) {
            "Another node is taking over the messages of node $node, so some may be missing."
        }
        foreach ($gap in $reply.gaps) {
            $nodes = if ($gap.node) { "node $($gap.node)" } else { 'all nodes' }
            $from = if ($gap.from) { '{0:G}' -f (ConvertFrom-ApiTime $gap.from) } else { 'the beginning' }
            $to = if ($gap.to) { '{0:G}' -f (ConvertFrom-ApiTime $gap.to) } else { 'now' }
            "Records of $nodes may be missing from $from until $to ($($gap.cause))."
        }
    }
    foreach ($warning in $warnings | Select-Object -Unique) {
        Write-Warning $warning
    }
}

# Ends a cmdlet with an error. With -ErrorAction Stop the script ends too, which ThrowTerminatingError does not do.
function Exit-Cmdlet($Cmdlet, $Failure) {
    if ($ErrorActionPreference -eq 'Stop') {
        $Cmdlet.WriteError($Failure)
    }
    $Cmdlet.ThrowTerminatingError($Failure)
}

# An error to throw. A token that was given in the wrong place is left out of the text.
function Format-Problem([string] $Text, [string] $Id = 'InvalidArgument', [string] $Category = 'InvalidArgument', $Target) {
    $exception = [InvalidOperationException]::new(($Text -replace 'PHT1-[\w-]+', 'PHT1-...'))
    [Management.Automation.ErrorRecord]::new($exception, $Id, $Category, $Target)
}

# The error for a problem of the API. Scripts find its code in FullyQualifiedErrorId, and all fields in TargetObject.
function ConvertFrom-ApiProblem($Problem, [int] $Status) {
    $lines = @("$($Problem.message) ($($Problem.code))")
    if ($Problem.cause) {
        $lines += "Cause: $($Problem.cause)"
    }
    if ($Problem.fix) {
        $lines += "Fix: $($Problem.fix)"
    }
    $category = switch ($Status) {
        400 { 'InvalidArgument' }
        401 { 'AuthenticationError' }
        403 { 'PermissionDenied' }
        404 { 'ObjectNotFound' }
        default { 'InvalidOperation' }
    }
    Format-Problem ($lines -join "`n") -Id $Problem.code -Category $category -Target $Problem
}

# ---- HTTP ------------------------------------------------------------------------------------------------------------

# The HttpClient of Connect-Posthouse. Invoke-RestMethod would keep the token in its errors, and print it with -Debug.
$script:Client = $null
# The revision and the ranges with which this session last read each connector, until it changes that connector.
$script:LastRead = [hashtable]::new([StringComparer]::Ordinal)

# Ranges in one reply, and messages of each node.
$PageSize = 1000
$AwaitMilliseconds = 10000

# PowerShell 7 would turn every text that looks like a time into a DateTime, also a subject.
$JsonOptions = @{}
if ((Get-Command ConvertFrom-Json).Parameters.ContainsKey('DateKind')) {
    $JsonOptions.DateKind = 'String'
}

function ConvertTo-ApiAddress([string] $Text) {
    $address = $Text -as [uri]
    $isProtected = $address.Scheme -eq 'https' -or ($address.Scheme -eq 'http' -and $address.IsLoopback)
    if (-not $isProtected) {
        throw (Format-Problem 'The address must begin with https://, as in https://smtp.corp.example:8443.')
    }
    [uri] "$($address.Scheme)://$($address.Authority)/api/v1/"
}

function Read-TokenFile([string] $Path) {
    if (-not (Test-Path -LiteralPath $Path -PathType Leaf)) {
        throw (Format-Problem 'The file of -TokenFile does not exist. For the token itself, use -Token.')
    }
    $text = [string] (Get-Content -LiteralPath $Path -Raw -ErrorAction Stop)
    $lines = [regex]::Matches($text, '(?m)^token = "(.+)"')
    if ($lines.Count -eq 1) {
        $text = $lines[0].Groups[1].Value
    }
    [Net.NetworkCredential]::new('', $text).SecurePassword
}

function Open-Connection([uri] $Address, $Token) {
    if ($Token -isnot [securestring]) {
        throw (Format-Problem '-Token takes a SecureString, such as (Read-Host Token -AsSecureString). Or use -TokenFile.')
    }
    $text = [Net.NetworkCredential]::new('', $Token).Password.Trim()
    if ($text -cnotmatch '^[!-~]+$') {
        throw (Format-Problem 'This is not one token. "posthousectl api-token create" writes a file with a token.')
    }

    # On older systems Windows PowerShell has a fixed list of versions, without TLS 1.2.
    if ($PSVersionTable.PSEdition -eq 'Desktop' -and [int] [Net.ServicePointManager]::SecurityProtocol -ne 0) {
        $versions = [Net.ServicePointManager]::SecurityProtocol -bor [Net.SecurityProtocolType]::Tls12
        [Net.ServicePointManager]::SecurityProtocol = $versions
    }
    $handler = [Net.Http.HttpClientHandler]::new()
    $handler.AllowAutoRedirect = $false
    $handler.UseProxy = -not $Address.IsLoopback
    $client = [Net.Http.HttpClient]::new($handler)
    $client.BaseAddress = $Address
    $client.DefaultRequestHeaders.Authorization = [Net.Http.Headers.AuthenticationHeaderValue]::new('Bearer', $text)
    $client
}

function Close-Connection {
    if ($script:Client) {
        $script:Client.Dispose()
    }
    $script:Client = $null
    $script:LastRead.Clear()
}

# Returns the reply, or throws the problem. Requests and replies may have secrets, so neither is ever printed.
function Invoke-Call([string] $Call, $Request) {
    if (-not $script:Client) {
        throw (Format-Problem 'This session is not connected. Run Connect-Posthouse first.' NotConnected ConnectionError)
    }
    $address = "$($script:Client.BaseAddress)$Call"
    Write-Verbose "POST $address"
    $json = ConvertTo-Json -InputObject $Request -Depth 9 -Compress
    $content = [Net.Http.StringContent]::new($json, [Text.Encoding]::UTF8, 'application/json')

    $sending = $script:Client.PostAsync($address, $content)
    # Ctrl-C works only between two statements.
    while (-not $sending.IsCompleted) {
        $null = [Threading.Tasks.Task]::WaitAny(@($sending), 200)
    }
    if ($sending.IsFaulted -or $sending.IsCanceled) {
        throw (ConvertFrom-FailedRequest $address $sending.Exception)
    }

    $status = [int] $sending.Result.StatusCode
    $reply = $null
    if ($sending.Result.Content.Headers.ContentType.MediaType -eq 'application/json') {
        $text = [Text.Encoding]::UTF8.GetString($sending.Result.Content.ReadAsByteArrayAsync().Result)
        $reply = ConvertFrom-Json -InputObject $text @JsonOptions
    }
    if ($status -eq 200 -and $null -ne $reply) {
        return $reply
    }
    if ($reply.code) {
        throw (ConvertFrom-ApiProblem $reply $status)
    }
    $text = "$address answered with status $status, and not as the JSON API does.`nFix: use the address of the console"
    throw (Format-Problem $text NotTheApi ProtocolError)
}

# The error for a request without a reply. A request that timed out has no exception.
function ConvertFrom-FailedRequest([string] $Address, $Exception) {
    $cause = 'no reply in time'
    $fix = 'check the address, and that the console runs. If this was a change, check whether it was made'
    for ($inner = $Exception; $inner; $inner = $inner.InnerException) {
        $cause = $inner.Message
        if ($inner -is [Security.Authentication.AuthenticationException]) {
            $fix = "use a name that the console's certificate has, and add its CA to the trusted roots of this machine"
        }
    }
    Format-Problem "The request to $Address failed.`nCause: $cause`nFix: $fix" NoReply ConnectionError
}

function Test-NextPage($Page) {
    @($Page.more.PSObject.Properties).Count -gt 0
}

Export-ModuleMember -Alias Retry-PhQueue -Function @(
    'Connect-Posthouse', 'Invoke-Posthouse',
    'Get-PhReceiveConnector', 'New-PhReceiveConnector', 'Set-PhReceiveConnector', 'Remove-PhReceiveConnector',
    'Get-PhMessageTrackingLog', 'Get-PhQueue', 'Get-PhMessage', 'Invoke-PhQueueRetry'
)
