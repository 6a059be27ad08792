// Package listen opens lunard's sockets: iSCSI portals, configured or handed in by systemd, and
// Unix sockets that only root may use.
package listen
