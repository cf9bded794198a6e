#!/usr/bin/env bash
# Uses the packages as an operator does. tests/checks/check-packages.sh runs this in a fresh Debian 12, in the folder of the packages.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
readonly KEY=http://localhost:7070/v1/kv/users/ada
readonly SETTINGS=/etc/starling/starling.toml

[[ "$(systemd-detect-virt --container)" == systemd-nspawn ]] || {
    echo "this script installs and removes packages: run tests/checks/check-packages.sh instead" >&2
    exit 2
}
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; journalctl --no-pager --unit starling --lines 30' ERR

apt_get() { apt-get --yes --quiet=2 --no-install-recommends -o Dpkg::Use-Pty=0 "$@"; }
is_stopped() { ! systemctl is-active --quiet starling; }
process() { systemctl show --value --property MainPID starling; }
ask() { curl --silent --show-error --fail --retry 20 --retry-delay 1 "$@"; }
has_the_value() { [[ "$(ask "$KEY")" == Ada ]]; }

echo "== the package installs, and starts nothing"
apt_get install ./starling_*.deb
is_stopped
[[ -z "$(dpkg --verify starling)" ]]
test -s /usr/share/man/man1/starling-server.1.gz
dpkg-deb --field starling_*.deb Maintainer | grep -q ' <.*@.*>$'
zgrep -q '^starling (' /usr/share/doc/starling/changelog.gz
bash -c 'source /usr/share/bash-completion/completions/starling && complete -p starling'
[[ "$(stat -c '%U %G %a' /etc/starling)" == "root starling 750" ]]
starling check-config "$SETTINGS"

echo "== the service takes a write, as its own user"
systemctl enable --now starling
ask -X PUT --data-binary Ada "$KEY"
has_the_value
[[ "$(stat -c %U "/proc/$(process)")" == starling ]]

echo "== a reload keeps the node running"
before="$(process)"
systemctl reload starling
has_the_value
[[ "$(process)" == "$before" ]]

echo "== an upgrade keeps the settings and the running node"
sed -i '1i max_siblings = 50' "$SETTINGS"
dpkg-deb --raw-extract starling_*.deb /tmp/next
sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
dpkg-deb --build -Znone /tmp/next /tmp/next.deb
apt_get install /tmp/next.deb
grep -q 'max_siblings = 50' "$SETTINGS"
[[ "$(process)" == "$before" ]]
systemctl restart starling
has_the_value

echo "== wrong settings make the service fail, without restarts"
sed -i '1i partitions = 3' "$SETTINGS"
systemctl restart starling && false
[[ "$(systemctl is-active starling)" == failed ]]
sed -i 1d "$SETTINGS"
systemctl start starling

echo "== removing the package stops the node, and keeps settings and data"
apt_get remove starling
is_stopped
test ! -e /usr/bin/starling
test -s "$SETTINGS"

echo "== the service is still enabled when the package is installed again"
apt_get install ./starling_*.deb
systemctl is-enabled --quiet starling

echo "== a purge disables the service, and keeps the data"
apt_get purge starling
test ! -L /etc/systemd/system/multi-user.target.wants/starling.service
test ! -e /etc/starling
test -s /var/lib/starling/CURRENT

echo "== the tarball serves the same data"
tar --extract --file starling-*.tar.gz --directory /usr/local --strip-components 1
install -D /usr/local/share/doc/starling/starling.toml "$SETTINGS"
systemctl daemon-reload
systemctl start starling
has_the_value
systemctl stop starling
[[ "$(systemctl show --value --property Result starling)" == success ]]

touch passed
