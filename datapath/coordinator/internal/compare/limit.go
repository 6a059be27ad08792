package compare

import (
	"fmt"

	"lunar/internal/memory"
)

// The result of a comparison is exact, so it grows with the change. A result that would exhaust the node's memory fails
// its job, rather than all I/O of the node.

const (
	bytesPerRange  = 160     // includes the growth of the list, and the plan that a job makes from the list
	minRangesLimit = 1 << 20 // on any machine
)

// rangesLimit returns how many ranges fit into half of the machine's memory.
func rangesLimit() int {
	return max(minRangesLimit, int(memory.Total()/2/bytesPerRange))
}

// checkSize fails if both lists together have more than limit ranges.
func (m *SnapshotMap) checkSize(limit int) error {
	if len(m.Data)+len(m.Changes) <= limit {
		return nil
	}
	return fmt.Errorf("%w: half of the coordinator's memory holds %d; add memory, or move the volume to a larger node",
		ErrTooManyRanges, limit)
}
