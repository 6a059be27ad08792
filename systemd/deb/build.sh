#!/bin/bash
# build.sh OUT [VERSION]: makes OUT/lunar_VERSION_ARCH.deb and OUT/lunar-{appliance,hypervisor}_VERSION_all.deb
# of this tree, the same bytes each time of the same commit.
set -euo pipefail
out=$(realpath -m "$1")
cd "$(dirname "$0")/../.."
commit=$(git log -1 --format=%h --abbrev=10)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH LC_ALL=C.UTF-8 TZ=UTC CGO_ENABLED=0 GOFLAGS='-trimpath -gcflags=all=-dwarf=false' DH_VERBOSE=
version=${2:-$(systemd/deb/version.sh)}
maintainer=$(git log -1 --format='%an <%ae>')
work=$out/work
rm -rf "$work" "$out"/lunar_* "$out"/lunar-{appliance,hypervisor}_*
mkdir -p "$work"/{bin,units,man,completions,docs,debian}

go build -ldflags="-s -w -X lunar/appliance/api.release=$version" -o "$work/bin/" ./appliance/cmd/...
systemd/deb/config-page.sh >"$work/lunard.toml.5.md"
go run -tags man ./appliance/cmd/lunarctl "$work/man" systemd/deb/*.md "$work/lunard.toml.5.md"
env -u LUNAR_SOCKET "$work/bin/lunarctl" completion bash >"$work/completions/lunarctl"
env -u LUNAR_SOCKET "$work/bin/lunarctl" completion zsh >"$work/completions/_lunarctl"
env -u LUNAR_SOCKET "$work/bin/lunarctl" completion fish >"$work/completions/lunarctl.fish"
go version -m "$work/bin/lunard" "$work/bin/lunarctl" | awk '$1 == "dep" { print $2, $3, $4 }' | sort -u >"$work/modules"
cp systemd/*.service systemd/*.socket systemd/*.target "$work/units/"
cp -r README.md CONTRIBUTING.md SECURITY.md appliance/docs/* "$work/docs/"
sed -i 's|appliance/docs/||g; s|](\.\./\.\./|](|g; s|](LICENSE)|](copyright)|' "$work"/docs/*.md
cp -r systemd/appliance systemd/hypervisor "$work/"
cp systemd/deb/lunard.toml "$work/"
cp -r systemd/monitoring "$work/"

cp systemd/deb/{copyright,rules,lunar.*,lunar-appliance.*,lunar-hypervisor.*} "$work/debian/"
rm "$work"/debian/*.md
sed "s/@MAINTAINER@/$maintainer/" systemd/deb/control >"$work/debian/control"
cat >"$work/debian/changelog" <<EOF
lunar ($version) unstable; urgency=medium

  * Built from commit $commit.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
EOF
chmod -R u=rwX,go=rX "$work"
(cd "$work" && debian/rules binary)
