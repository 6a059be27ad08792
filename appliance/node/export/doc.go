// Package export serves images to initiators: targets, LUNs, access rules and SCSI reservations.
// The protocol itself is in packages iscsi and iscsi/scsi.
//   - service.go, access.go, disk_id.go: `lunarctl target`, CHAP, and the identity of a disk
//   - attach.go, attach_sync.go, portals.go: a target per image, for plugins and drivers
//   - hosts.go, host_rules.go: hosts and host groups, each with a target
//   - table.go, units.go, reconcile.go: what this node serves now, and following the database
//   - lineage.go: the former units of a disk, whose stalled writes a reset has to await
//   - alua.go: which paths initiators are to use, and when they are sent to other nodes
//   - site_rules.go: how the paths to a replicated disk rank against those of the other site
//   - reservations.go: persistent reservations, shared by all nodes
//   - acknowledge.go, other_nodes.go: how far this node has followed a record, and the wait for the others
//   - announce.go, renew.go: the acknowledgements of many units, at startup and after a lost session
//   - record_space.go, record_rate.go, record_form.go: the size, rate and form of these records
//   - resets.go: resets and CLEAR TASK SET, which reach all nodes in the record of the reservations
//   - temporary.go: the read-only target of a mapped backup
//   - move.go: a unit whose image moves to another volume
//   - mappings.go: refusals to change an image that a LUN maps
//   - directory.go: the units that EXTENDED COPY may reach
//   - sessions.go, logins.go, stats.go: sessions, refused logins, and numbers for the metrics
//
// # Reservation records
//
// A unit's persistent reservations and mode parameters are one database record, which every change rewrites. Each node
// that serves the unit publishes an acknowledgement: the revision that is in force on that node. A change completes
// when all acknowledgements have reached its revision. A node publishes its acknowledgement before it reads the record,
// so every change is either read by the node or waits for the node.
//
// A node that returns after a lost lease reactivates its acknowledgements with one write (serving_lease.go in package
// elections), and reads only the records that have changed. It then reattaches its images, first those with waiting
// I/O. After a long absence, or while a member lacks the feature large-reservations, it acknowledges as it does at
// startup.
//
// # Hosts cannot fill the database
//
// A full database would stop all elections, so everything that hosts can store is bounded:
//
//   - A record with more than about 50 registrations has a compact form, in which 64 hosts with 6 paths each take about
//     3 KiB. 4,096 registrations fit with names of any length, unless more than about 900 hosts have long names with
//     almost nothing in common.
//   - A registration beyond the limits in record_space.go gets INSUFFICIENT REGISTRATION RESOURCES. When the total is
//     reached, the records of unmapped disks are deleted.
//   - Preemptions, resets and other changes each have their own recordRate. A node delays its responses to keep to the
//     rate, and answers further commands with BUSY while it is maxRecordDebt behind.
//   - If compaction falls behind, a voter sets store.BackpressureKey (backpressure.go in package members). Every write
//     of a record is conditional on the absence of that key. Reservation changes, including preemptions, and MODE
//     SELECT then get BUSY, and resets are rejected. I/O, elections and administration continue.
//   - Refused logins, CHAP failures and duplicate initiator names cause at most maxLoginEvents per node and
//     loginWindow. Lost paths and full volumes add only to the event log and the alert journal, which are bounded.
//   - Logins, logouts, discovery, ABORT TASK and unit attentions store nothing.
//
// TestDatabaseBudget computes the space for 64 nodes with the longest names and 8,192 images. Acknowledgements take
// 210 MiB, extrapolated from 6,000 in a real etcd, and all live data takes 520 MiB. The peak is 1,890 MiB if
// backpressure takes effect within 2 s and compaction frees nothing. These figures exclude fragmentation. If the file
// still reaches store.Quota, reservation changes get BUSY until the voter has compacted and defragmented it. Releases
// up to 0.7 have a quota of 256 MiB, and ignore the rates and the backpressure key. An external etcd has no
// backpressure.
//
// The quota of the embedded database is 2,000 MiB. An external etcd needs automatic compaction, and a quota that holds
// all records and acknowledgements written between two compactions.
//
// # Resets
//
// A host that has reset a LUN through one path writes newer data at once. The response "function complete" must
// therefore mean that no older command can write on any path (OneTaskSet). LOGICAL UNIT RESET, CLEAR TASK SET and each
// LUN of a target reset take these steps:
//
//  1. The node aborts its own commands and stores a new mark in the unit's record. Later records keep the mark, so a
//     node that misses a record still sees the change.
//  2. Each node that sees a new mark aborts its commands for the unit and the copies into the unit, and after a reset
//     raises the unit attention. A command that waits for its data, a buffer or a limit is aborted when that wait ends.
//     Other hosts get TASK ABORTED and retry, or get no response if a host has cleared the TAS bit.
//  3. Each node publishes two revisions. The applied revision is in force on the node. The settled revision is the
//     latest whose aborted commands, and those of all earlier records, have left the disk and the coordinator. A node
//     that stops serving a unit aborts its remaining commands, and holds both revisions back until these have ended.
//  4. The response waits until the record is settled on all nodes. A node without a session cannot acknowledge, and its
//     session may have been ended while it still writes. The response therefore waits until that node's own deadline
//     has passed, plus volume.MaxWriteWait for its redirected changes. A node that has shut down cleanly, or has never
//     started, is not awaited.
//  5. A node that returns applies the records before it resumes I/O.
//
// The response is "function rejected" after resetLimit, if the node is cut off, or if a member lacks the feature
// cluster-resets. The commands are still aborted on the nodes that were reached.
//
// PREEMPT AND ABORT travels in the same record. Its aborted commands also hold back the applied revision, for which it
// waits as in step 4. Other reservation changes and MODE SELECT wait only for the applied revision of the nodes that
// have a session, so a reset that waits for a slow disk does not delay them.
//
// A node that skips records cannot identify a victim that has registered again. The record therefore counts the changes
// since the last PREEMPT AND ABORT. If the count does not cover the skipped changes, the node ends the commands of all
// hosts on the unit with TASK ABORTED, and the hosts retry. A COMPARE AND WRITE that has begun is awaited instead. A
// change through a node of release 0.7 resets the count.
//
// A lost node's lease counts from the last renewal that this node has seen. In three cases the wait is longer, and
// resets and PREEMPT AND ABORT fail until it is over, so that the host has to repeat them:
//
//   - With a cluster.lease above about 17 s, the wait of step 4 exceeds resetLimit.
//   - A node that has just started counts from its own start, however long ago the other node was lost.
//   - A full database stores no renewals. The lease then counts from when the session was found to be gone, and is
//     taken as elections.MaxTTL if this node has seen no renewal of that session.
//
// A node may close an image while a write is stalled, and then serve the LUN again. Resets, ABORT TASK SET and PREEMPT
// AND ABORT wait for such a write too, even without a cluster (lineage.go).
//
// A reset does not cover a command that a node has not yet read from its connection. That command counts as new, and
// only the rules for late writes apply. Nor does a reset cover a write that a lost node, or the coordinator on its
// behalf, has submitted to a disk that stalls for longer than the wait of step 4.
//
// # Detached hosts
//
// A detached host must never write again. A detach waits until every present node has ended the host's sessions and
// their commands. A node that was absent reads the targets before it resumes I/O, and a starting node reads them before
// it opens its portals. provesDetach in integrations/csi/host explains when the host may discard its queued writes.
//
// # Hosts and host groups
//
// A host or a group has one ordinary target. Each change rewrites that target's allow list and CHAP in the transaction
// that changes records.HostDirectory, so logins, backups, replicas and older nodes need only the target. A removed
// member loses its sessions as a detached host does. Manual changes of the access rules are refused; a change through
// an older node lasts until the next change of the host or group.
//
// A restore or a failover into another cluster brings only the target, which is then edited by hand or adopted. A
// cluster that has the host or group applies its current rules instead of the saved rules.
//
// # A host that is a node
//
// A node with direct access sets ALUA's PREF bit on its own port group for local sessions, whose source is the portal's
// address or a loopback address. The access states do not depend on where a host runs, so nodes need not know that.
//
// multipathd must query each path itself (detect_prio no). Otherwise it reads the states from the kernel, which keeps
// one copy for all paths and overwrites it with any node's answer. The priorities are 130 for the local node, 50 for
// other direct nodes and 10 for redirected nodes. For a replicated LUN the local node reports non-optimized with PREF,
// which gives 90, because 130 is reserved for a site that has taken over.
//
// # Changes of targets
//
// Each node caches the targets' records. When the watch reports a change, and before a command, the node fetches only
// the records whose keys have changed, and reconciles only their targets. ALUA states are computed per volume, and a
// unit is visited only when its volume's state changes. A node that cannot open an image still maps the LUN, as not
// ready, so that hosts keep the path.
//
// # Compact records and release 0.7
//
// LUNs with more than about 50 SCSI registrations have compact records. An older node reports these LUNs as not ready
// until upgraded nodes convert the records back, up to 767 KiB each and 32 MiB in total. In a mixed cluster, a record
// holds about 4,000 registrations, and 64 hosts with 6 paths each fit on about 700 LUNs.
package export
