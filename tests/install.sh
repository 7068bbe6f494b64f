#!/usr/bin/env bash
# Installs the clients, servers and linters that the tests need. What is not a Debian package goes into the directory
# that is named. With --extended after it, also what only the extended tests need.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. deploy/lib.sh
. tests/gate/powershell.sh
tools=$1

install_packages bind9-utils curl git jq swaks msmtp s-nail python3 python3-venv procps openssl python3-aiosmtpd \
    strace eatmydata iproute2 nftables util-linux e2fsprogs keepalived haproxy nginx libnginx-mod-stream systemd \
    gnutls-bin libauthen-ntlm-perl \
    libnet-ssleay-perl libio-socket-ssl-perl libauthen-sasl-perl libsasl2-modules fail2ban shellcheck zstd prometheus rsyslog
tests/third_party.sh "$tools/third-party"

mkdir -p "$tools"
if ! "$tools/venv/bin/python3" -c 'import aiosmtplib' 2>/dev/null; then
    echo "installing aiosmtplib"
    python3 -m venv --clear "$tools/venv"
    "$tools/venv/bin/python3" -m pip install --quiet 'aiosmtplib>=5.1,<6'
fi
if ! "$tools/venv/bin/python3" -c 'import dkim, nacl' 2>/dev/null; then
    echo "installing dkimpy"
    "$tools/venv/bin/python3" -m pip install --quiet 'dkimpy>=1.1,<2' 'pynacl>=1.6,<2'
fi
if [ ! -x "$tools/venv/bin/ruff" ]; then
    echo "installing ruff"
    "$tools/venv/bin/python3" -m pip install --quiet 'ruff>=0.17,<1'
fi
if [ ! -x "$tools/venv/bin/mypy" ]; then
    echo "installing mypy"
    "$tools/venv/bin/python3" -m pip install --quiet 'mypy>=2.5,<3'
fi
# For Debian's aiosmtpd, which does not know SCRAM: by itself, because that runs on Debian's Python.
if ! PYTHONPATH="$tools/scram" "$tools/venv/bin/python3" -c 'import scramp' 2>/dev/null; then
    echo "installing scramp"
    "$tools/venv/bin/python3" -m pip install --quiet --upgrade --target "$tools/scram" 'scramp>=1.5,<2'
fi
node_version=$(node --print 'parseInt(process.versions.node)' 2>/dev/null) || node_version=0
if [ "$node_version" -lt 26 ]; then
    echo "error  the tests need Node.js 26 or later, with npm: https://nodejs.org" >&2
    exit 1
fi
modules=(nodemailer@11 eslint@10 @eslint/js@10 globals@17 typescript@7)
if [ "${2:-}" = --extended ]; then
    # The tests require `chromium`, and prefer its headless shell, which Ubuntu does not offer.
    if ! chromium --version >/dev/null 2>&1; then
        install_packages chromium
        ! apt-cache show chromium-headless-shell 2>/dev/null | grep '^Package:' >/dev/null ||
            install_packages chromium-headless-shell
    fi
    install_packages fonts-inter faketime slapd \
        iputils-arping samba samba-ad-dc samba-ad-provision samba-dsdb-modules samba-vfs-modules winbind ldb-tools \
        ansible-core openssh-client lego pebble libmail-java libactivation-java prometheus-alertmanager \
        apt-utils gpg gpg-agent vde-switch vde-wirefilter gss-ntlmssp
    command -v javac >/dev/null || install_packages default-jdk-headless
    if [ ! -x "$tools/venv/bin/openapi-spec-validator" ]; then
        echo "installing openapi-spec-validator"
        "$tools/venv/bin/python3" -m pip install --quiet 'openapi-spec-validator>=0.9,<1'
    fi
    if [ ! -x "$tools/venv/bin/zensical" ]; then
        echo "installing Zensical"
        "$tools/venv/bin/python3" -m pip install --quiet --no-compile --requirement docs/site/requirements.txt
    fi
    # playwright-core downloads no browser.
    modules+=(playwright-core@1 axe-core@4 oidc-provider@9)
    if ! command -v pwsh >/dev/null && command -v micromamba >/dev/null && [ ! -e "$tools/powershell/bin/pwsh" ]; then
        echo "installing PowerShell"
        micromamba create --quiet --yes --prefix "$tools/powershell" --channel conda-forge powershell
    fi
    if has_powershell "$tools" && [ ! -d "$tools/powershell-modules/PSScriptAnalyzer" ]; then
        echo "installing PSScriptAnalyzer"
        install_script_analyzer "$tools" || echo "PSScriptAnalyzer could not be installed from the PowerShell Gallery"
    fi
    if command -v micromamba >/dev/null && [ ! -e "$tools/actionlint/bin/actionlint" ]; then
        echo "installing actionlint"
        micromamba create --quiet --yes --prefix "$tools/actionlint" --channel conda-forge actionlint
    fi
    if command -v micromamba >/dev/null && [ ! -e "$tools/kubernetes/bin/kube-apiserver" ]; then
        echo "installing Kubernetes"
        micromamba create --quiet --yes --prefix "$tools/kubernetes" --channel conda-forge \
            kubernetes-server kubernetes-client kubernetes-helm etcd
    fi
fi
for module in "${modules[@]}"; do
    if ! grep -qs "\"version\": \"${module##*@}\\." "$tools/node_modules/${module%@*}/package.json"; then
        echo "installing ${module%@*}"
        npm install --silent --no-audit --no-fund --prefix "$tools" "$module"
    fi
done
