#!/bin/bash
# import.sh DIR: imports DIR/images/*.tar into a new folder of containerd, and makes that the file system
# DIR/containerd.ext4. In a node's kernel the import would take minutes. It needs namespaces of its own.
set -euo pipefail
cd "$1"
export PATH=$PWD/node/usr/bin:$PATH
mount -t tmpfs run /run
rm -rf containerd containerd.ext4
cat >/run/containerd.toml <<END
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
END
containerd --config /run/containerd.toml --log-level error &
trap 'kill $! 2>/dev/null || true' EXIT
timeout 300 sh -c 'until ctr version; do sleep 1; done' >/dev/null 2>&1
for image in images/*.tar; do
	ctr -n k8s.io images import "$image"
done
kill $! && wait $!
mkfs.ext4 -q -O ^has_journal -d containerd containerd.ext4 4G
rm -rf containerd
