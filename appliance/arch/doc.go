// Package arch holds the repository to its architecture: which package may import which, how long
// files and functions may grow, and that each package says what it is for.
//
// The rules are data (Lunar); Check reads the sources of a tree, whatever their build tags, and
// returns what breaks them. It is used by this package's own test, so that `go test ./...` fails on
// an arrow that points up.
//
// # Where each design is explained
//
//   - Durability, blocks that move, slow disks, reflink snapshots, long work, defragmentation: `datapath/coordinator`
//   - Copy-before-write snapshots: `datapath/coordinator/internal/chain`
//   - Late writes, retries, holes during recalls, memory for layouts: `datapath/volume`
//   - Heartbeats: `netft`, `netft/beat`, `bpf/heartbeat`
//   - Leases and fencing: `appliance/cluster/elections`, and `failover`, `fence` and `fence/guard` in `appliance/node`
//   - Array pauses: `appliance/node/volumes`
//   - Reservation records, resets, detached hosts, path priorities: `appliance/node/export`
//   - Lane priority, nodes that are hosts: `appliance/daemon`
//   - QoS limits: `appliance/node/throttle`
//   - Moves: `appliance/service/move/mover`, `appliance/node/swap`
//
// Each other feature is explained in its package below `appliance/service`, and the escaping of untrusted text in
// `appliance/cmd/lunarctl/display`. The Proxmox plugin's safeguards are in `CopyGuard.pm` and `OtherHosts.pm`.
package arch
