// Package replica keeps groups of images at a second site. It joins four packages: roles decides, points
// works on the volume, stream moves the data, and site has the connections.
//
//   - The calls of the API are in create.go, change.go, commands.go, trial.go, seed.go and status.go. They
//     work on any node.
//   - The coordinator of a replica's volume runs its loop (runner.go, loop.go), and calls the other site (far.go).
//   - Any node answers the other site (answers.go), and receives a point in a session (sessions.go).
//   - record.go and volume.go give the engine of package roles its record and its volume.
//   - Every node keeps hosts from writing to both sites (guard.go, standings.go, departed.go, access_status.go).
//   - home.go lets a copy of a primary notice that it is one.
//   - renames.go keeps renamed images in the replicas that name them.
//   - adopt.go, rejoin.go and relocate.go continue a replica after a site or a volume was replaced.
//   - pins.go, verify.go and joining.go have the policies for pins, verifications and new images.
//   - readiness.go, coverage.go and leftovers.go look for trouble that no step meets.
//
// The other site is not trusted. It reaches only the replicas that it shares with this one; areas.go
// says which paths those may cover, and pace.go how often it may call.
//
// # What the other site may do
//
// The paths of each point must lie in the folders that the site is allowed, or in the sources of a replica that was
// created here. The other site names no file, deletes no point and promotes nothing. It can ask a primary to release
// its images, which the primary does only while they are unused. Ages cross the link as durations, and retention uses
// the local time of arrival (expiry.go in package roles).
//
// Open images keep a volume online, so a node ends its transfers before it leaves a volume.
//
// After a rename, a former source path stays allowed while a point contains it and no image occupies it.
//
// # What hosts see of the two sites
//
//   - A starting node delays logins and /ClusterStorage until the standby answers, for about 5 seconds at most.
//   - Without an answer since startup or for 10 seconds, all paths are active/non-optimized, even if the replica is
//     paused or was deleted at the standby.
//   - After an unplanned failover, the new primary serves once the old site knows, or after 12 seconds. Until the old
//     site is released, all new paths are active/optimized with the PREF bit. The bit is off while a site known to be
//     stale does not answer.
//
// A stale site cuts off the initiators that log in at the new primary within 3 seconds, if it can connect to the new
// primary. The cutoff misses shorter sessions, initiators beyond about 3,000 (128 KiB of names), and the hosts of a
// node that does not reply within a second.
package replica
