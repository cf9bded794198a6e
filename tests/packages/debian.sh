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
has_logged() { [[ "$(journalctl _SYSTEMD_INVOCATION_ID="$(systemctl show --value --property InvocationID starling)")" == *"$1"* ]]; }
follower() { systemctl show --value --property "$1" starling-history; }
follower_has() { [[ "$(follower "$1")" == "$2" ]]; }
follower_has_restarted() { ! follower_has NRestarts 0; }
follows() { [[ "$(curl --silent http://127.0.0.1:7069/metrics)" == *'starling_history_behind_seconds{bucket="users"}'* ]]; }
has_a_history() { [[ -n "$(find "$TARGET" -type f -user starling)" ]]; }
set_target() { sed -i "s|^STARLING_HISTORY_TARGET=.*|STARLING_HISTORY_TARGET=$TARGET|" "$HISTORY_SETTINGS"; }

# expect_advice TEXT: checks that the service fails without restarts, and logs this text.
expect_advice() {
    systemctl reset-failed starling
    systemctl restart starling || true
    eventually systemctl is-failed --quiet starling && eventually has_logged "$1"
}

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

echo "== the service does not listen on the network without auth"
sed -i '1i http = "0.0.0.0:7070"\nadvertise_http = "localhost:7070"' "$SETTINGS"
expect_advice STARLING_AUTH=enforce
sed -i 1,2d "$SETTINGS"

echo "== the commented cluster needs a secret, and then a token"
cp -p "$SETTINGS" /tmp/settings
install -d -o starling -g starling /var/lib/starling/cluster
sed -i -E -e '/^#tls/d' -e 's/^#([a-z]|\]|  \{)/\1/' -e 's|^data_dir = .*|data_dir = "/var/lib/starling/cluster"|' "$SETTINGS"
expect_advice STARLING_CLUSTER_SECRET
# The other founders don't exist here.
sed -i -e 's/replace-me[^"]*/the secret of this check/' -e '/{ id = "db-[23]"/d' -e 's/db-1.internal/localhost/' "$SETTINGS"
systemctl start starling
ask http://localhost:7070/readyz >/dev/null
[[ "$(curl --silent --output /dev/null --write-out '%{http_code}' "$KEY")" == 401 ]]
eventually starling put users ada Ada --token-file /var/lib/starling/cluster/admin-token
systemctl stop starling
rm -r /var/lib/starling/cluster
cp -p /tmp/settings "$SETTINGS"
# systemd allows only five starts within ten seconds.
systemctl reset-failed starling
systemctl start starling
has_the_value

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
