#!/usr/bin/env bash
# Uses the packages as an operator does. tests/checks/check-packages.sh runs this in a fresh Debian 12, in the folder of the packages.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
readonly KEY=http://localhost:7070/v1/kv/users/ada
readonly SETTINGS=/etc/starling/starling.toml
readonly HISTORY_SETTINGS=/etc/starling/history.env TARGET="/srv/backups/the history"

[[ "$(systemd-detect-virt --container)" == systemd-nspawn ]] || {
    echo "this script installs and removes packages: run tests/checks/check-packages.sh instead" >&2
    exit 2
}
trap 'echo "failed in line $LINENO: $BASH_COMMAND"; journalctl --no-pager --unit starling --unit starling-history --lines 50' ERR

apt_get() { apt-get --yes --quiet=2 --no-install-recommends -o Dpkg::Use-Pty=0 "$@"; }
is_stopped() { ! systemctl is-active --quiet starling; }
process() { systemctl show --value --property MainPID starling; }
ask() { curl --silent --show-error --fail --retry 20 --retry-delay 1 "$@"; }
has_the_value() { [[ "$(ask "$KEY")" == Ada ]]; }
follower() { systemctl show --value --property "$1" starling-history; }
follower_has() { [[ "$(follower "$1")" == "$2" ]]; }
follower_has_restarted() { ! follower_has NRestarts 0; }
follows() { [[ "$(curl --silent http://127.0.0.1:7069/metrics)" == *'starling_history_behind_seconds{bucket="users"}'* ]]; }
has_a_history() { [[ -n "$(find "$TARGET" -type f -user starling)" ]]; }
set_target() { sed -i "s|^STARLING_HISTORY_TARGET=.*|STARLING_HISTORY_TARGET=$TARGET|" "$HISTORY_SETTINGS"; }

eventually() {
    for _ in {1..120}; do
        "$@" && return
        sleep 0.5
    done
    return 1
}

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
follower_has ActiveState inactive
follower_has UnitFileState disabled
test -s /usr/share/man/man1/starling-backup-follow.1.gz
[[ "$(stat -c '%U %a' "$HISTORY_SETTINGS")" == "root 600" ]]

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

echo "== without a target, the follower fails, without restarts"
systemctl start starling-history || true
eventually follower_has ActiveState failed
follower_has ExecMainStatus 2

echo "== the follower writes to a folder of the user starling"
starling bucket set users --changes true
install -d -o starling -g starling "$(dirname "$TARGET")"
set_target
systemctl enable --now starling-history
eventually follows
eventually has_a_history

echo "== an upgrade keeps the settings and the running node, and restarts the follower"
follower_before="$(follower MainPID)"
sed -i '1i max_siblings = 50' "$SETTINGS"
dpkg-deb --raw-extract starling_*.deb /tmp/next
sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
dpkg-deb --build -Znone /tmp/next /tmp/next.deb
apt_get install /tmp/next.deb
grep -q 'max_siblings = 50' "$SETTINGS"
grep -q "$TARGET" "$HISTORY_SETTINGS"
eventually follows
[[ "$(follower MainPID)" != "$follower_before" ]]
[[ "$(process)" == "$before" ]]
systemctl restart starling
has_the_value

echo "== wrong settings make the service fail, without restarts"
sed -i '1i partitions = 3' "$SETTINGS"
systemctl restart starling && false
[[ "$(systemctl is-active starling)" == failed ]]
sed -i 1d "$SETTINGS"
systemctl start starling

echo "== removing the package stops the node and the follower, and keeps settings and data"
apt_get remove starling
is_stopped
test ! -e /usr/bin/starling
test -s "$SETTINGS"
follower_has ActiveState inactive
test -s "$HISTORY_SETTINGS"

echo "== the services are still enabled when the package is installed again"
apt_get install ./starling_*.deb
systemctl is-enabled --quiet starling
follower_has UnitFileState enabled
follower_has ActiveState inactive

echo "== a purge disables the services, and keeps the data"
apt_get purge starling
test ! -L /etc/systemd/system/multi-user.target.wants/starling.service
test ! -L /etc/systemd/system/multi-user.target.wants/starling-history.service
test ! -e /etc/starling
test -s /var/lib/starling/CURRENT
has_a_history

echo "== the tarball serves the same data"
tar --extract --file starling-*.tar.gz --directory /usr/local --strip-components 1
install -D /usr/local/share/doc/starling/starling.toml "$SETTINGS"
systemctl daemon-reload
systemctl start starling
has_the_value
systemctl stop starling
[[ "$(systemctl show --value --property Result starling)" == success ]]

echo "== the tarball's follower restarts until a node responds"
install -m 0600 /usr/local/share/doc/starling/history.env "$HISTORY_SETTINGS"
set_target
systemctl start starling-history || true
eventually follower_has_restarted
systemctl start starling
eventually follows
systemctl stop starling-history starling
follower_has Result success

touch passed
