// Package validate answers `lunarctl cluster validate`. Each node reports facts about itself
// (validator.go), its state disk (disks.go) and its networks (probe.go), and a hypervisor about the
// configuration of its other programs (host*.go). The node that was asked judges them (checks.go,
// network_paths.go, hypervisors.go).
//
// To add a check, write a method of clusterChecker that calls add, list it in
// clusterChecker.checks, and give TestValidation a row. If it needs a new fact, add a field to
// nodeFacts and fill it in Validator.ownFacts; a node of an older release leaves it zero. A check
// that means nothing on a single node belongs in multiNodeChecks.
package validate
