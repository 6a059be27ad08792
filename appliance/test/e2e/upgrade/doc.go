// Package upgrade tests a cluster while it is upgraded. A node of the previous release works beside nodes of this tree,
// in every role, under verified I/O. Nodes and sites of older releases are kept out. The package also lists the
// releases; appliance/docs/development/release.md says how to register one.
//
// release.sh builds a release from this clone's own history. Where there is no compiler or no
// history, LUNAR_RELEASE_BIN names a folder that has each release's programs below its commit's name.
package upgrade
