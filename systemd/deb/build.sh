#!/bin/bash
# build.sh OUT [VERSION]: makes OUT/lunar_VERSION_ARCH.deb and OUT/lunar-{appliance,hypervisor}_VERSION_all.deb
# of this tree, the same bytes each time of the same commit. DEB_ARCH=arm64 cross-builds.
# For tests, PROGRAMS=DIR packs the programs in DIR and leaves the man pages out, so that nothing is compiled.
set -euo pipefail
out=$(realpath -m "$1")
programs=${PROGRAMS:+$(realpath "$PROGRAMS")}
cd "$(dirname "$0")/../.."
commit=$(systemd/deb/version.sh commit)
SOURCE_DATE_EPOCH=$(systemd/deb/version.sh epoch)
export SOURCE_DATE_EPOCH LC_ALL=C.UTF-8 TZ=UTC CGO_ENABLED=0 DH_VERBOSE=
export GOFLAGS='-trimpath -gcflags=all=-dwarf=false -buildvcs=false'
version=${2:-$(systemd/deb/version.sh)}
maintainer=$(systemd/deb/version.sh maintainer)
native=$(dpkg --print-architecture)
arch=${DEB_ARCH:-$native}
case $arch in
amd64 | arm64) ;;
*) echo "Lunar has packages for amd64 and arm64, not for $arch" >&2 && exit 2 ;;
esac
dpkg --validate-version "$version"
work=$out/work
rm -rf "$work" "$out"/lunar_* "$out"/lunar-{appliance,hypervisor}_*
mkdir -p "$work"/{bin,units,man,completions,docs,debian}

lunarctl=$work/bin/lunarctl
if [ -n "$programs" ]; then
	cp "$programs"/{lunard,lunarctl} "$work/bin/"
else
	ldflags="-s -w -X lunar/appliance/api.release=$version -X lunar/appliance/api.commit=${commit#unknown}"
	GOARCH=$arch go build -ldflags="$ldflags" -o "$work/bin/" ./appliance/cmd/...
	if [ "$arch" != "$native" ]; then
		lunarctl=$work/native-lunarctl
		go build -ldflags="$ldflags" -o "$lunarctl" ./appliance/cmd/lunarctl
	fi
	systemd/deb/config-page.sh >"$work/lunard.toml.5.md"
	go run -tags man ./appliance/cmd/lunarctl "$work/man" systemd/deb/*.md "$work/lunard.toml.5.md"
fi
env -u LUNAR_SOCKET "$lunarctl" completion bash >"$work/completions/lunarctl"
env -u LUNAR_SOCKET "$lunarctl" completion zsh >"$work/completions/_lunarctl"
env -u LUNAR_SOCKET "$lunarctl" completion fish >"$work/completions/lunarctl.fish"
go version -m "$work/bin/lunard" "$work/bin/lunarctl" | awk '$1 == "dep" { print $2, $3, $4 }' | sort -u >"$work/modules"
cp systemd/*.service systemd/*.socket systemd/*.target "$work/units/"
cp -r README.md CONTRIBUTING.md SECURITY.md appliance/docs/* "$work/docs/"
rm "$work/docs/docs.go"
sed -i 's|appliance/docs/||g; s|](\.\./\.\./|](|g; s|](LICENSE)|](copyright)|' "$work"/docs/*.md "$work"/docs/*/*.md
cp -r systemd/appliance systemd/hypervisor "$work/"
cp systemd/deb/lunard.toml datapath/device/nbddev/59-lunar-legs.rules "$work/"
cp -r systemd/monitoring "$work/"

cp systemd/deb/{copyright,rules,lunar.*,lunar-appliance.*,lunar-hypervisor.*} "$work/debian/"
rm "$work"/debian/*.md
[ -z "$programs" ] || rm "$work"/debian/*.manpages
sed "s/@MAINTAINER@/$maintainer/" systemd/deb/control >"$work/debian/control"
cat >"$work/debian/changelog" <<EOF
lunar ($version) unstable; urgency=medium

  * Built from commit ${commit:0:10}.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
EOF
chmod -R u=rwX,go=rX "$work"
(cd "$work" && DEB_HOST_ARCH=$arch debian/rules binary)
