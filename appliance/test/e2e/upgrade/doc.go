// Package upgrade tests a cluster while it is updated node by node: a node of an earlier release
// works beside nodes of this tree, in every role, under I/O that is checked. It also lists the releases.
//
// release.sh builds a release from this clone's own history. Where there is no compiler or no
// history, LUNAR_RELEASE_BIN names a folder that has each release's programs below its commit's name.
//
// # Minor differences between releases
//
// appliance/docs/reference/releases.md has the differences that affect an upgrade. In a mixed cluster, a node of
// release 0.7 also:
//
//   - counts another cluster's search for a missing node as foreign heartbeats;
//   - temporarily redirects reads after snapshots, and does not regrant dropped layouts;
//   - retries I/O every 50 ms while an extent map loads, and answers BUSY after 3 s (writes) or a minute (reads);
//   - keeps using networks that drop jumbo frames, and cannot find nodes with new addresses;
//   - alerts on drained nodes and local bridges, and sends other nodes' problems as warnings;
//   - is listed in discovery only with its portals on client networks, and reports no path health.
//
// Lunar reads disk identities from at most 64 setup files of 0.7 points per folder, until the next backup catalogs
// them.
//
// A node of release 0.6 counts only its own sessions, and causes full backups after interrupted merges. If a detached
// Kubernetes node's volume is attached nowhere, that Kubernetes node logs "it does not know the volume" and keeps
// waiting.
//
// # Registering a release
//
// In the commit after a release:
//
//   - Set appliance/api/VERSION to the next number with ~dev. After each version change, a test says what Chart.yaml
//     needs.
//   - Add the release's commit, version and data format to releases.txt, and a row to
//     appliance/docs/reference/releases.md.
//   - Add records-COMMIT.txt and features-COMMIT.txt to appliance/test/compat/testdata, extending the previous lists.
package upgrade
