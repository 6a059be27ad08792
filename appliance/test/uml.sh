#!/bin/bash
# uml.sh FOLDER SUITE: unpacks the user-mode Linux of a Debian suite, with the C library that it needs, unless FOLDER
# exists. LUNAR_UML=FOLDER makes the lab boot that kernel. It changes nothing of this machine's packages.
set -euo pipefail
root=$(realpath -m "$1")
[ ! -e "$root" ] || exit 0
mkdir -p "$(dirname "$root")"
work=$(mktemp -d "$root.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,cache/archives}/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $2 main" >"$work/sources.list"
options=(-o APT::Sandbox::User=root -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=-
	-o Dir::State::Lists="$work/lists" -o Dir::Cache="$work/cache" -o Acquire::Languages=none)
apt-get "${options[@]}" update -q >/dev/null
(cd "$work" && apt-get "${options[@]}" download -q user-mode-linux libc6 >/dev/null)
for deb in "$work"/*.deb; do dpkg-deb -x "$deb" "$work/root"; done
# The kernel executes itself again, so it cannot be started through another loader.
libraries=$root/usr/lib/x86_64-linux-gnu
patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --set-rpath "$libraries" "$work/root/usr/bin/linux.uml"
mv -T "$work/root" "$root"
