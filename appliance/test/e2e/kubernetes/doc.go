// Package kubernetes tests lunar-csi and its chart under a real Kubernetes: make suite NAME=kubernetes.
//
// etcd, the API server and the controllers run beside the test. Each node has a kernel of its own, with kubelet,
// containerd, udevd, iscsid and multipathd. programs.sh provides these programs and the images, and
// testdata/sidecars pins the sidecars.
package kubernetes
