package archive

import (
	"bytes"
	"testing"

	"lunar/internal/limittest"
)

func TestLimitOfAChain(t *testing.T) {
	limittest.Long(t)
	m := newModel(t, 1, 2*block)
	for range maxChain + 1 {
		m.content[0]++ // the second block stays in the first file
		must(t, m.run(keepAll, noCrash))
	}
	s := m.open()
	defer s.Close()
	all, err := Points(t.Context(), s, "")
	must(t, err)
	for i, p := range all {
		if p.Images[0].Full != (i%maxChain == 0) {
			t.Errorf("point %d: %+v", i, p.Images[0])
		}
	}
	for _, p := range all[maxChain-1 : maxChain+1] {
		if got, err := m.restore(s, p.Name); err != nil || !bytes.Equal(got, m.points[p.Name]) {
			t.Errorf("point %s is not restored: %v", p.Name, err)
		}
	}
}
