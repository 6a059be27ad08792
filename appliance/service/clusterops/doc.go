// Package clusterops answers `lunarctl cluster` and `lunarctl node`, except validate (package
// validate).
//   - service.go: status, init, join, leave, token and save
//   - switch.go: takes everything off line, replaces the membership, and brings it back
//   - nodes.go: list, show, drain, resume and evict
//   - mirrors.go: the refusals to stop or remove the node of a mirror's last current copy
//   - fence_proofs.go: has the coordinators fence a node, for fence and evict
//   - credentials.go: the join at the first start, by systemd's credentials
//   - database_monitor.go: the alarm while the database does not answer
package clusterops
