#!/bin/bash
# root.sh DIR [PACKAGE,...]: makes DIR a minimal Debian with systemd, what the package depends on and the given packages,
# unless one of this list is there. DEBIAN_SUITE=trixie selects another Debian than this machine's.
set -euo pipefail
dir=$1
packages=apt,systemd,systemd-sysv,dbus,xfsprogs,e2fsprogs,iproute2,mount,util-linux,procps,init-system-helpers,qemu-utils${2:+,$2}
suite=${DEBIAN_SUITE:-$(. /etc/os-release && echo "$VERSION_CODENAME")}
mark=$dir.of-$(echo "$suite $packages $(cat "$0")" | sha256sum | cut -c1-12)
[ ! -e "$mark" ] || exit 0
rm -rf "$dir" "$dir".of-*
mkdir -p "$(dirname "$dir")"
mmdebstrap --mode=root --variant=essential --include=$packages --format=directory --quiet \
	--aptopt='Acquire::Languages "none"' --aptopt='APT::Install-Recommends "false"' --dpkgopt=force-unsafe-io \
	--dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
	--customize-hook='rm -f "$1/etc/hostname" "$1/etc/machine-id"; : >"$1/etc/machine-id"' \
	"$suite" "$dir"
touch "$mark"
