#!/usr/bin/env bash
# Runs a binary on emulated processors: on old ones it has to give advice, and it has to work on the one that it recommends.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../scripts/lib.sh"

if [[ $# -ne 1 || ! -x "$1" ]]; then
    say "Usage: tests/checks/check-processor.sh BINARY" >&2
    exit 2
fi
ensure_packages qemu-user

# Nehalem lacks only PCLMULQDQ, as the default processor of Proxmox does.
for processor in qemu64 Nehalem; do
    status=0
    said="$(qemu-x86_64 -cpu "$processor" "$1" --version 2>&1)" || status=$?
    say "$processor: $said"
    [[ $status -eq 1 && "$said" == *"lacks "*pclmulqdq*"-cpu host"* ]] || die "no advice on $processor (exit code $status)"
done
qemu-x86_64 -cpu Westmere "$1" check-config "$ROOT/config/single.toml"
