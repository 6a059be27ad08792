// Package proxmox tests attached images, the plugin in integrations/proxmox, and the manual's pages
// for Proxmox VE and libvirt. The tests named TestPVE* need checkouts of Proxmox's repositories in
// the folder LUNAR_PVE; see `make suite NAME=proxmox`.
package proxmox
