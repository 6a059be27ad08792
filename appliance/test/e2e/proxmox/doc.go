// Package proxmox tests attached images, the plugin in integrations/proxmox, and the manual's pages
// for Proxmox VE and libvirt. The tests named TestPVE* need checkouts of Proxmox's repositories in
// the folder LUNAR_PVE; see `make suite NAME=proxmox`.
//
// With QEMU's initiator, three Proxmox nodes use three Lunar nodes. For the host's initiator, each Proxmox node has a
// user-mode kernel with udevd, iscsid and multipathd. There, commands are forked from a preloaded process and get
// longer timeouts. The test writes through QEMU's monitor and gives QEMU the initiator name. A script translates the
// options that only Proxmox's qemu-img has.
//
// Without Proxmox, the plugin's modules run against this lunard and the previous release, and that
// release's plugin runs against this lunard.
//
// # Substitutes and coverage
//
//   - A folder replaces the cluster file system, and empty modules replace the Rust and Ceph bindings. Corosync, HA,
//     systemd and pvestatd do not run.
//   - The test drives Debian's QEMU, so `qm start`, `qm migrate`, RAM snapshots and swtpm are untested. qemu-img
//     replaces `vzdump` and its restore.
//   - `pct mount` replaces running containers, so LXC, its freeze and unprivileged containers are untested.
//
// The suite covers full volumes, concurrent clones, path and API failures, changed credentials and plugin upgrades. A
// write queued on an isolated host must never arrive after its VM starts elsewhere.
//
// Version 8 has run only with QEMU's initiator, without the tests of 50 concurrent disks and killed workers.
package proxmox
