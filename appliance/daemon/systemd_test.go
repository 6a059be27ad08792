package daemon

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/coreos/go-systemd/v22/journal"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/service/clusterops"
	"lunar/internal/eventually"
)

func TestVolumeUnits(t *testing.T) {
	var asked []string
	u := newVolumeUnits(slog.New(slog.DiscardHandler))
	u.template = "lunar-volume@.service"
	u.start = func(_ context.Context, unit string) error { asked = append(asked, unit); return os.ErrPermission }
	see := func(want []string, lines ...api.VolumeLine) {
		t.Helper()
		asked = nil
		u.startNew(t.Context(), lines)
		if !slices.Equal(asked, want) {
			t.Errorf("asked for %q, want %q", asked, want)
		}
	}
	on := func(name string) api.VolumeLine { return api.VolumeLine{Volume: name, State: api.Direct, Epoch: 1} }
	absent := api.VolumeLine{Volume: "a-b", State: api.StateAbsent, Reason: "no disk path"}
	see(nil, absent)
	see(nil, api.VolumeLine{Volume: "a-b", State: api.Direct}) // no coordinator yet
	see([]string{"lunar-volume@a-b.service"}, on("a-b"))
	see([]string{"lunar-volume@V_2.x.service"}, on("a-b"), on("V_2.x"))
	see(nil, absent, on("V_2.x")) // the running unit reports a lost path
	see(nil, on("a-b"), on("V_2.x"))
	see(nil, api.VolumeLine{Volume: "a-b", State: api.StateAbsent, End: "off line"})
	see([]string{"lunar-volume@a-b.service"}, on("a-b"))
}

func TestVolumeUnitAfterTimeout(t *testing.T) {
	u := newVolumeUnits(slog.New(slog.DiscardHandler))
	calls := 0
	u.start = func(ctx context.Context, _ string) error { calls++; return ctx.Err() }
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	for _, ctx := range []context.Context{expired, t.Context(), t.Context()} {
		u.startNew(ctx, []api.VolumeLine{{Volume: "a", State: api.Direct, Epoch: 1}})
	}
	if calls != 2 {
		t.Errorf("%d calls, want the one that timed out and one more", calls)
	}
}

func TestJournalOfVolumeUnit(t *testing.T) {
	var fields map[string]string
	log := slog.New(&journalHandler{
		unit: "lunar-volume@.service", fields: map[string]string{"NODE": "n1"},
		send: func(_ string, _ journal.Priority, f map[string]string) error { fields = f; return nil },
	})
	log.Info("a", "volume", "Volume1", "epoch", uint64(7))
	if fields["OBJECT_SYSTEMD_UNIT"] != "lunar-volume@Volume1.service" || fields["NODE"] != "n1" ||
		fields["EPOCH"] != "7" || fields["VOLUME"] != "Volume1" {
		t.Errorf("%v", fields)
	}
	log.Info("b", "epoch", uint64(0))
	if _, found := fields["EPOCH"]; found || fields["OBJECT_SYSTEMD_UNIT"] != "" || fields["NODE"] != "n1" {
		t.Errorf("%v", fields)
	}
}

// A node with credentials joins by itself. A used token raises an alarm in the status.
func TestJoinByCredential(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	defer c.stop()
	first := c.all[0]
	token, err := first.client.NewToken(t.Context(), api.NewToken{})
	must(t, err)
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, clusterops.AddressCredential), []byte(first.config.Cluster.Address), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, clusterops.TokenCredential), []byte(token.Token), 0o600))
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	comer := func(name, address string) *testNode {
		b := newTestNode(t)
		b.config.Node.Name, b.config.Cluster = name, first.config.Cluster
		b.config.Cluster.Address = address
		b.config.Cluster.Profile, b.config.Cluster.Lease = config.ProfileFast, first.config.Cluster.Lease
		b.config.Storage, b.config.Engine.Rings = first.config.Storage, 1
		b.config.ISCSI.Portals = []string{address + ":0"}
		b.start()
		return b
	}
	second := comer("n2", strings.TrimSuffix(first.config.Cluster.Address, "1")+"2")
	defer second.stop()
	eventually.True(t, "it has joined", func() bool {
		all, err := first.client.Cluster(t.Context())
		return err == nil && len(all.Nodes) == 2 && !strings.Contains(second.daemon.describe(), "joining")
	})
	third := comer("n3", strings.TrimSuffix(first.config.Cluster.Address, "1")+"3")
	defer third.stop()
	eventually.True(t, "the spent token is an alarm", func() bool {
		return strings.Contains(third.daemon.describe(), "ALARM: the cluster of "+first.config.Cluster.Address+" refuses this node")
	})
}

func TestStatusWords(t *testing.T) {
	var names []string
	for i := range maxNamed + 2 {
		names = append(names, string(rune('a'+i)))
	}
	if got := shortList(names); got != "a, b, c, d, e, f, g, h, 2 more" {
		t.Errorf("%q", got)
	}
	lines := []api.VolumeLine{{Volume: "V1", State: api.Redirected, Reason: "Backup"}, {Volume: "V2", State: api.Direct}}
	if got := shortList(reasonsOf(lines, api.Redirected)); got != "V1 (Backup)" {
		t.Errorf("%q", got)
	}
}
