#!/bin/bash
# programs.sh DIR: fetches and builds what the tests run, unless DIR has it. It runs in the repository's root.
#   DIR/servers/bin      Kubernetes, etcd and helm, from conda-forge
#   DIR/node             containerd, crun, the network plugins and busybox, unpacked from Debian's packages
#   DIR/sidecars         the programs of testdata/sidecars, and the snapshots' resource definitions
#   DIR/images           archives for `ctr images import`, under the names that the chart and the examples use
#   DIR/containerd.ext4  containerd's folder with these images
set -euo pipefail
mkdir -p "$1"
dir=$(realpath "$1") here=$(realpath "${0%/*}") csi=integrations/csi
conda=(kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16)
debian=(containerd crun libyajl2 containernetworking-plugins busybox-static)

# cached STEP INPUT...: runs the function STEP to fill DIR/STEP, unless it has done so for the same inputs.
cached() {
	local inputs
	inputs=$({ declare -f "$1" && echo "$@"; } | sha256sum)
	[ "$(cat "$dir/$1.inputs" 2>/dev/null)" != "$inputs" ] || return 0
	echo "making $dir/$1"
	rm -rf "${dir:?}/$1"{,.inputs}
	"$1"
	echo "$inputs" >"$dir/$1.inputs"
}

servers() { micromamba create -q -y -p "$dir/servers" --override-channels -c conda-forge "${conda[@]}"; }

# Installed, containerd would become a service of this machine.
node() {
	mkdir "$dir/node"
	env -C "$dir/node" apt-get download -qq -o APT::Sandbox::User=root "${debian[@]}"
	find "$dir/node" -maxdepth 1 -name '*.deb' -exec dpkg-deb -x {} "$dir/node" \; -delete
}

# Without optimization they compile in half the time.
sidecars() {
	local go=(go -C "$here/testdata/sidecars") client=github.com/kubernetes-csi/external-snapshotter/client/v8
	GOGC=400 "${go[@]}" build -gcflags='all=-N -l -dwarf=false' -gcflags=std=-dwarf=false -ldflags='-s -w' \
		-o "$dir/sidecars/" tool
	cp -r --no-preserve=mode "$("${go[@]}" list -m -f '{{.Dir}}' $client)/config/crd" "$dir/sidecars/"
}

# It keeps its layers in DIR, and its mounts to itself.
buildah() {
	BUILDAH_ISOLATION=chroot unshare --mount buildah --root "$dir/layers" --runroot "$dir/layers/run" \
		--storage-driver overlay "$@"
}

# image NAME FILE OPTION...: builds the Containerfile FILE. OPTION... end with its context.
image() { buildah build --quiet --layers --pull-never --network host -t "$1" -f "${@:2}" >/dev/null; }

# archive NAME FILE: writes an image to DIR/images/FILE.tar.
archive() {
	rm -f "$dir/images/$2.tar"
	buildah push --quiet "$1" "docker-archive:$dir/images/$2.tar:$1"
}

# No registry is asked: a minimal Debian stands for the Containerfile's two bases, and gets this machine's Go.
bases() {
	local from
	mkdir "$dir/bases"
	mmdebstrap --mode=root --variant=apt --quiet --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
		--dpkgopt='path-exclude=/usr/share/'{doc,locale,man}'/*' bookworm "$dir/bases/root.tar"
	for from in $(froms); do
		printf 'FROM scratch\nADD root.tar /\nENV PATH=/usr/local/go/bin:/usr/sbin:/usr/bin:/sbin:/bin\n' |
			image "$from" - "$dir/bases"
	done
	rm "$dir/bases/root.tar"
}
froms() { awk '$1 == "FROM" { print $2 }' $csi/Containerfile; }

images() {
	local name program
	mkdir "$dir/images"
	while read -r name; do
		program=${name##*/} && program=${program%:*}
		printf 'FROM scratch\nCOPY %s /\nENTRYPOINT ["/%s"]\n' "$program"{,} | image "$name" - "$dir/sidecars"
		archive "$name" "$program"
	done < <(sidecar_names)
	name=$(busybox_name)
	image "$name" - "$dir/node" <<-END
		FROM scratch
		COPY bin/busybox /bin/
		RUN ["/bin/busybox", "--install", "-s", "/bin"]
		ENV PATH=/bin
		CMD ["sleep", "inf"]
	END
	archive "$name" busybox
}
sidecar_names() { sed -n '/^sidecars:/,/^$/s/^  [a-z]*: //p' $csi/chart/values.yaml; }
busybox_name() { sed -n 's/^ *image: //p' $csi/examples/pod.yaml; }

cached servers "${conda[@]}"
cached node "${debian[@]}"
cached sidecars "$(cat "$here"/testdata/sidecars/{go.mod,*/*.go})"
cached bases "$(froms)"
cached images "$(sidecar_names)" "$(busybox_name)" "$(cat "$dir"/{node,sidecars}.inputs)"

driver=localhost/lunar-csi:test
image $driver $csi/Containerfile -v "$(go env GOROOT):/usr/local/go:ro" -v "$(go env GOMODCACHE):/root/go/pkg/mod" \
	-v "$(go env GOCACHE):/root/.cache/go-build" .
archive $driver lunar-csi
buildah rmi --prune >/dev/null
unshare --mount --net "$here/import.sh" "$dir"
