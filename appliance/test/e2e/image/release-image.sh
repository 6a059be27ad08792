#!/bin/bash
# release-image.sh COMMIT FILE: builds the disk of a release with that release's own scripts, unless FILE exists.
set -euo pipefail
file=$(realpath -m "$2")
mkdir -p "$(dirname "$file")"
exec 9>"$file.lock"
flock 9
[ ! -e "$file" ] || exit 0
work=$file.part
rm -rf "$work"
trap 'rm -rf "$work"' EXIT
git clone -q --shared --no-checkout "$(git -C "$(dirname "$0")" rev-parse --show-toplevel)" "$work"
cd "$work"
git checkout -q "$1"
images/lock # Debian has superseded some of the release's packages
CACHE=build/cache NO_COMPRESS=1 images/build build/image
rm build/image/*.root.img
mv build/image/lunar-*.img "$file"
