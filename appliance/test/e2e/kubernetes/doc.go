// Package kubernetes tests lunar-csi and its chart under a real Kubernetes: make suite NAME=kubernetes.
//
// etcd, the API server and the controllers run beside the test. Each node has a kernel of its own, with kubelet,
// containerd, udevd, iscsid and multipathd. programs.sh provides these programs and the images, and
// testdata/sidecars pins the sidecars.
//
// The first run needs micromamba and about 10 minutes of CPU time, and keeps its builds in build/kubernetes. buildah
// builds the Containerfile on a minimal Debian 12 with the machine's Go. busybox is the pause image, and crun the
// runtime.
//
// # Substitutes
//
//   - A small program replaces node-driver-registrar, whose releases are not Go modules.
//   - Sidecar, pause and base images are built locally and preloaded, without a registry.
//   - Pods use the nodes' network, without kube-proxy, DNS or pod-level cgroups.
//   - The test holds the portals' sockets in place of systemd.
package kubernetes
