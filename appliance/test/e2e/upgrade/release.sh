#!/bin/sh
# release.sh COMMIT OUT: builds the programs of a release into the folder OUT, from this
# clone's history, unless they are there. It exits with 3 if the clone lacks that commit.
set -eu
release=$1
out=$(realpath -m "$2")
# Only the first release that has lunar-csi is tested with it.
last=lunarctl driver=
[ "$release" != 5f3984c ] || last=lunar-csi driver=./integrations/csi/cmd/...
[ ! -x "$out/lunard" ] || [ ! -x "$out/$last" ] || exit 0
cd "$(dirname "$0")"
if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
	echo "this clone has no commit $release, a release: git fetch --unshallow gets it" >&2
	exit 3
fi
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
git -C "$(git rev-parse --show-toplevel)" archive "$release" | tar -x -C "$tree"
cd "$tree"
# As `make build` does, so that what has not changed since comes from Go's cache.
go build -trimpath -o "$out/" ./appliance/cmd/... $driver
