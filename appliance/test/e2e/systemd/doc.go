// Package systemd tests the Debian package under a real systemd: a minimal Debian whose PID 1 is
// systemd, in namespaces (systemd-nspawn), where the package is installed, managed by systemctl,
// upgraded and purged. `make suite NAME=systemd` builds what it needs; without it the tests are skipped.
// A mirror needs a kernel for each node, so `make suite NAME=mirror` boots that Debian on user-mode Linux.
// `make suite NAME=release` runs the tests of `make deb` and `make release`.
package systemd
