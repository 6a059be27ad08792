#!/bin/bash
# version.sh: prints the version of this commit's packages and image, which is that in appliance/api/VERSION.
# Between releases, the commit's time and hash replace "dev", so that later builds sort higher.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$(<appliance/api/VERSION)
if [[ $version == *~dev ]]; then
	version=${version%dev}$(TZ=UTC git log -1 --abbrev=10 --date=format-local:%Y%m%d.%H%M%S --format=%cd.g%h)
fi
echo "$version"
