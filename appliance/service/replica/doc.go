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
// The design is in appliance/docs/development/replication.md.
package replica
