package hook

import (
	"net"
	"path/filepath"
	"sync"
	"testing"

	"lunar/appliance/internal/rootcmd"
	"lunar/internal/eventually"
)

func TestAfterStepSurvivesALostConnection(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	t.Setenv(socketVariable, socket)
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer l.Close()
	serving.Go(func() {
		for first := true; ; first = false {
			conn, err := l.AcceptUnix()
			if err != nil {
				return
			}
			if !first {
				_ = rootcmd.Serve(t.Context(), conn)
			}
			_ = conn.Close()
		}
	})
	r := hookRecord{Spec: Spec{After: "echo resumed", Limit: eventually.Limit}, Job: job}
	if s := r.resume(resultTaken); s.Failure != "" || s.Output != "resumed" {
		t.Errorf("%+v", s)
	}
}
