// Package connect tests SAN connections and fence devices on nodes with their own kernels, with the real open-iscsi,
// multipathd and fence agents: `make suite NAME=san`.
package connect
