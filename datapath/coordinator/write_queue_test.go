package coordinator

import (
	"testing"

	"lunar/datapath/layout"
)

func queuedWrites(count, size int) (writes []*mappingWrite) {
	for range count {
		writes = append(writes, &mappingWrite{P: make([]byte, size)})
	}
	return writes
}

// unsaved is the only range that the tests' chain needs.
var unsaved = layout.Range{Off: 1 << 30, Len: 4096}

func TestCommitWaitsOnlyForFewSmallWrites(t *testing.T) {
	const block = 4096
	filling := &mappingWrite{P: make([]byte, block), held: layout.Range{Len: maxGatheredBytes}}
	saving := []*mappingWrite{{P: make([]byte, block), Off: unsaved.Off}}
	for name, c := range map[string]struct {
		written, next []*mappingWrite
		waits         bool
	}{
		"alone":               {queuedWrites(1, block), nil, false},
		"most writes":         {queuedWrites(1, block), queuedWrites(maxGatheredWrites-1, block), true},
		"too many writes":     {queuedWrites(1, block), queuedWrites(maxGatheredWrites, block), false},
		"most bytes":          {queuedWrites(1, block), queuedWrites(1, maxGatheredBytes-block), true},
		"too many bytes":      {queuedWrites(1, block), queuedWrites(1, maxGatheredBytes), false},
		"a large unit":        {queuedWrites(1, block), []*mappingWrite{filling}, false},
		"a save is next":      {queuedWrites(1, block), saving, false},
		"a save is done":      {saving, queuedWrites(1, block), true},
		"commit for a change": {queuedWrites(1, 0), queuedWrites(1, block), false},
	} {
		q := &writeQueue{next: c.next}
		if _, commit := q.advance(writeBatch{writes: c.written}, unsaved.Overlaps); commit == c.waits {
			t.Errorf("%s: commit is %v", name, commit)
		}
	}
}

// The queue never runs empty. A committer that comes back early leaves the gathered writes to the writer.
func TestSteadyWritesDoNotPostponeACommitForever(t *testing.T) {
	q := &writeQueue{committing: true}
	for batch := 1; batch <= 2*maxGatheredBatches; batch++ {
		q.next = queuedWrites(1, 4096)
		_, commit := q.advance(writeBatch{writes: queuedWrites(1, 4096)}, unsaved.Overlaps)
		want := 0
		if batch%maxGatheredBatches == 0 {
			want = maxGatheredBatches
		}
		if got := len(q.takeWritten().writes); got != want || commit != (want > 0) {
			t.Errorf("batch %d: commit is %v with %d writes, want %d", batch, commit, got, want)
		}
	}
}
