# deploy/packages.sh --rpm made everything, and put it into the directory "tree".
%global debug_package %{nil}
%global __os_install_post %{nil}

Name:       posthouse
Version:    %{version}
Release:    %{revision}
Summary:    Highly available SMTP relay for printers, scanners and applications
License:    Apache-2.0
Requires(pre): shadow-utils
Requires:   ca-certificates
Recommends: curl, iproute, keepalived, posthousectl

%description
All devices send to one address. One of several nodes accepts each message,
writes it to disk, answers 250 and delivers it. No service is started until you
run "posthouse setup".

%package -n posthousectl
Summary:    Command line for administrators of Posthouse

%description -n posthousectl
Creates a cluster of SMTP relays, changes its configuration, and shows its
queue, clients and logs.

%install
cp -a %{tree}/. %{buildroot}
mkdir -p %{buildroot}/etc/posthouse

%pre
getent passwd posthouse >/dev/null ||
    useradd --system --user-group --home-dir /var/lib/posthouse --no-create-home --shell /sbin/nologin posthouse

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    # A running front changes to the new program without refusing a connection. Nodes are restarted one by one, by hand.
    if [ "$1" -gt 1 ]; then
        systemctl try-reload-or-restart posthouse-front.service || :
        systemctl --no-block try-restart posthouse-peers.service || :
        ! systemctl --quiet is-active posthouse-node.service ||
            echo "posthouse: the node still runs its earlier version. On one machine at a time: systemctl restart posthouse-node"
    fi
fi

%preun
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now posthouse-peers.service posthouse-front.service posthouse-node.service || :
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%files
%attr(750, root, posthouse) %dir /etc/posthouse
/usr/bin/posthouse
/usr/lib/systemd/system/posthouse-*.service
/usr/share/bash-completion/completions/posthouse
/usr/share/doc/posthouse
/usr/share/fish/vendor_completions.d/posthouse.fish
%license /usr/share/licenses/posthouse
/usr/share/man/man1/posthouse.1
/usr/share/man/man1/posthouse-*.1
/usr/share/zsh/site-functions/_posthouse

%files -n posthousectl
/usr/bin/posthousectl
/usr/share/bash-completion/completions/posthousectl
/usr/share/fish/vendor_completions.d/posthousectl.fish
%license /usr/share/licenses/posthousectl
/usr/share/man/man1/posthousectl.1
/usr/share/man/man1/posthousectl-*.1
/usr/share/posthousectl
/usr/share/zsh/site-functions/_posthousectl
