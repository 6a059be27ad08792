package firstboot

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestOnlyANewImageIsMarked(t *testing.T) {
	m, _ := testMachine(t)
	m.DaemonState = filepath.Join(t.TempDir(), "lunar")
	marker := filepath.Join(m.DaemonState, NewApplianceFile)
	boot := func(cmdline string) {
		m.Cmdline = cmdline
		_, err := m.Configure()
		must(t, err)
	}
	boot("root=/dev/sda1")
	wantAbsent(t, marker)
	boot("lunar.slot=a ro")
	must(t, os.Remove(marker))
	must(t, os.Mkdir(filepath.Join(m.DaemonState, "etcd"), 0o700))
	boot("lunar.slot=b ro")
	wantAbsent(t, marker)
}

func TestRename(t *testing.T) {
	m, host := testMachine(t)
	_, err := m.Configure()
	must(t, err)
	restarts := 0
	r := &Renamer{Restart: func(context.Context) error { restarts++; return nil }}
	rename := func(from, to string) error {
		_, err := r.Rename(t.Context(), NameChange{from, to})
		return err
	}
	apitest.WantRefusal(t, rename(*host, "n1"), api.Refused, "package installation")
	r.Machine = m
	apitest.WantRefusal(t, rename(*host, "n 1"), api.Invalid, "not a valid host name")
	apitest.WantRefusal(t, rename("configured", "n1"), api.Refused, "does not take its name")
	must(t, rename(*host, "n1"))
	if _, err := m.Configure(); err != nil || *host != "n1" || restarts != 1 {
		t.Errorf("after a boot: %q, %d restarts, %v", *host, restarts, err)
	}
}
