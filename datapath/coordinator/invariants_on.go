//go:build invariants

package coordinator

// invariants turns on the checks of audit.go.
const invariants = true
