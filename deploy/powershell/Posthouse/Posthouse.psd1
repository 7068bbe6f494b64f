@{
    RootModule           = 'Posthouse.psm1'
    # The version of the workspace in Cargo.toml. A test compares them.
    ModuleVersion        = '0.6.0'
    GUID                 = 'ec747164-a261-4f0b-9688-557004e6e5ad'
    Author               = 'Posthouse'
    Description          = 'Manages the SMTP relay Posthouse, with the nouns and parameters of Exchange.'
    PowerShellVersion    = '5.1'
    CompatiblePSEditions = @('Desktop', 'Core')
    FunctionsToExport    = @(
        'Connect-Posthouse', 'Invoke-Posthouse',
        'Get-PhReceiveConnector', 'New-PhReceiveConnector', 'Set-PhReceiveConnector', 'Remove-PhReceiveConnector',
        'Get-PhMessageTrackingLog', 'Get-PhQueue', 'Get-PhMessage', 'Invoke-PhQueueRetry'
    )
    AliasesToExport      = @('Retry-PhQueue')
    CmdletsToExport      = @()
    VariablesToExport    = @()
}
