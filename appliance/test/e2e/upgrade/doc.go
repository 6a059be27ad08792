// Package upgrade tests a cluster while it is updated node by node: a node of an earlier release
// works beside nodes of this tree, in every role, under I/O that is checked. It also lists the releases.
//
// release.sh builds a release from this clone's own history. Where there is no compiler or no
// history, LUNAR_RELEASE_BIN names a folder that has each release's programs below its commit's name.
package upgrade
