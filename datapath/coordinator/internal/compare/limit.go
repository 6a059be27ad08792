package compare

import (
	"context"
	"fmt"

	"lunar/internal/memory"
)

// The result of a comparison is exact, so it grows with the change. A result that would exhaust the node's memory fails
// its job, rather than all I/O of the node.

const bytesPerRange = 160 // includes the growth of the list, and the plan that a job makes from the list

// rangesLimit returns how many ranges fit into the node's budget.
func rangesLimit() int { return int(memory.Jobs().Size() / bytesPerRange) }

// withMemory runs work within the node's budget. The end of the term ends a wait for memory.
func (cr *Comparer) withMemory(ctx context.Context, work func(*memory.Reservation) error) error {
	inTerm, cancel := cr.term.Bound(ctx)
	defer cancel(nil)
	return memory.Jobs().Run(inTerm, work)
}

// Memory returns what a job reserves while it builds or keeps both lists.
func (m *SnapshotMap) Memory() int64 { return int64(len(m.Data)+len(m.Changes)) * bytesPerRange }

// reserve grows r to the size of both lists. It fails if they have more than limit ranges together.
func (m *SnapshotMap) reserve(r *memory.Reservation, limit int) error {
	if len(m.Data)+len(m.Changes) <= limit {
		return r.Grow(m.Memory())
	}
	return fmt.Errorf("%w: half of the coordinator's memory holds %d; add memory, or move the volume to a larger node",
		ErrTooManyRanges, limit)
}
