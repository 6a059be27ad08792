// Package maintenance tests reboots, rolling updates and support bundles with real daemons and agents. The slots are
// files; e2e/image has the same update on virtual machines.
package maintenance
