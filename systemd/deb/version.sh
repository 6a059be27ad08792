#!/bin/bash
# version.sh [version|epoch|commit|maintainer]: prints one fact about this source tree, for packages and images.
#
# The version is that in appliance/api/VERSION. Between releases, the commit's time and hash replace "dev", so that
# later builds sort higher. The epoch is the commit's time, for SOURCE_DATE_EPOCH.
set -euo pipefail
cd "$(dirname "$0")/../.."

# Git is asked only about this tree's own repository, since an archive may be unpacked inside another repository.
if [ -e .git ]; then
	origin=$(git log -1 --no-show-signature --format='%H %ct %an <%ae>')
else
	origin=$(<systemd/deb/archived-commit) # filled in by `git archive`
fi
if [[ $origin == '$Format'* ]]; then
	# A plain copy of the files has no commit, so its newest source file supplies the time.
	newest=$(find . -path ./build -prune -o -type f -name '*.go' -printf '%Ts\n' | sort -n | tail -1)
	origin="unknown $newest The Lunar authors <nobody@lunar.invalid>"
fi
read -r commit epoch maintainer <<<"$origin"

version=$(<appliance/api/VERSION)
if [[ $version == *~dev ]]; then
	version=${version%dev}$(date -u -d "@$epoch" +%Y%m%d.%H%M%S)
	[ "$commit" = unknown ] || version+=.g${commit:0:10}
fi

fact=${1:-version}
case $fact in
version | epoch | commit | maintainer) echo "${!fact}" ;;
*) echo "usage: version.sh [version|epoch|commit|maintainer]" >&2 && exit 2 ;;
esac
