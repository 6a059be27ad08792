#!/bin/bash
# release.sh COMMIT OUT: builds the programs of a release into the folder OUT, from this
# clone's history, unless they are there. It exits with 3 if the clone lacks that commit.
# Clones may share OUT: one builds while the others wait, and a program appears there only when it is complete.
set -euo pipefail
release=$1
out=$(realpath -m "$2")
programs=(lunarctl lunard)
packages=(./appliance/cmd/...)
# Only the previous release is tested with lunar-csi.
if [ "$release" = "$(awk 'END { print $1 }' "$(dirname "$0")/releases.txt")" ]; then
	programs+=(lunar-csi)
	packages+=(./integrations/csi/cmd/...)
fi

is_built() {
	for program in "${programs[@]}"; do
		[ -x "$out/$program" ] || return 1
	done
}

if is_built; then exit 0; fi
cd "$(dirname "$0")"
if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
	echo "this clone has no commit $release, a release: git fetch --unshallow gets it" >&2
	exit 3
fi
mkdir -p "$(dirname "$out")"
exec 9>"$out.lock"
flock 9
if is_built; then exit 0; fi

# Beside OUT, so that each move below is an atomic rename. A build that was killed may have left this folder behind.
work=$out.part
rm -rf "$work"
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/tree"
git -C "$(git rev-parse --show-toplevel)" archive "$release" | tar -x -C "$work/tree"
# As `make build` does, so that what has not changed since comes from Go's cache.
go -C "$work/tree" build -trimpath -buildvcs=false -o "$work/bin/" "${packages[@]}"
sync "$work"/bin/*
mkdir -p "$out"
mv "$work"/bin/* "$out/"
