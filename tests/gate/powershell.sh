# shellcheck shell=bash
# Installs PSScriptAnalyzer, and runs it on the PowerShell module. TOOLS is the directory of tests/install.sh.

# has_powershell TOOLS
has_powershell() {
    command -v pwsh >/dev/null || [ -x "$1/powershell/bin/pwsh" ]
}

# run_powershell TOOLS SECONDS SCRIPT
run_powershell() {
    PATH=$PATH:$1/powershell/bin DOTNET_ROOT=$1/powershell/lib/dotnet TOOLS=$1 \
        POWERSHELL_TELEMETRY_OPTOUT=1 POWERSHELL_UPDATECHECK=Off \
        timeout --foreground "$2" pwsh -NoProfile -NonInteractive -Command "\$ErrorActionPreference = 'Stop'; $3" </dev/null
}

# install_script_analyzer TOOLS: gives up after 30 seconds. An interrupted download does not count as installed.
install_script_analyzer() {
    rm -rf "$1"/powershell-modules{,.new}
    mkdir "$1/powershell-modules.new"
    run_powershell "$1" 30 'Save-PSResource PSScriptAnalyzer -Version "[1.24,2)" -Repository PSGallery -TrustRepository `
        -Quiet -Path $env:TOOLS/powershell-modules.new' >/dev/null 2>&1 || return
    mv "$1/powershell-modules.new" "$1/powershell-modules"
}

# run_script_analyzer TOOLS: fails if it finds something.
run_script_analyzer() {
    run_powershell "$1" 300 '
        Import-Module $env:TOOLS/powershell-modules/PSScriptAnalyzer
        $settings = @{
            Severity = "Error", "Warning", "ParseError"
            Rules = @{ PSUseCompatibleSyntax = @{ Enable = $true; TargetVersions = "5.1", "7.0" } }
        }
        $findings = Invoke-ScriptAnalyzer -Path deploy/powershell -Recurse -Settings $settings
        $findings | ForEach-Object { "$($_.ScriptName):$($_.Line): $($_.RuleName): $($_.Message)" }
        if ($findings) { exit 1 }'
}
