package lease

import (
	"log/slog"
	"testing"
)

func TestNewIncarnationWakesItsReader(t *testing.T) {
	m := &Membership{mgr: &Manager{deps: Deps{Log: slog.New(slog.DiscardHandler)}},
		newIncarnation: make(chan struct{}, 1)}
	m.established(1)
	m.established(2) // must not wait for the reader
	if len(m.NewIncarnation()) != 1 {
		t.Error("the reader is not woken")
	}
}
