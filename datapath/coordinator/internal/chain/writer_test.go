package chain

import (
	"os"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// idleHost never cleans a chain.
type idleHost struct{ Host }

func (idleHost) CleanupDue(protocol.ImageID) {}

// A View may ask a Writer that has been closed since the View looked at the layers.
func TestClosedWriterHasNoBitsAndNoAnswer(t *testing.T) {
	f, err := os.Create(t.TempDir() + "/layer")
	if err != nil {
		t.Fatal(err)
	}
	unit := layout.Range{Len: 4096}
	w := &Writer{chain: &chain{store: &Store{host: idleHost{}}}, unit: unit.Len, file: f}
	w.span = unit.Len
	w.saved.add(0, 1)
	if e := w.layerAt(unit); e.State != layout.Shared || e.Range() != unit {
		t.Errorf("the open Writer answers %+v", e)
	}
	w.Close()
	if n := w.Memory(); n > 0 {
		t.Errorf("the closed Writer keeps %d bytes", n)
	}
	if e := w.layerAt(unit); e.Len > 0 {
		t.Errorf("the closed Writer answers %+v", e)
	}
}
