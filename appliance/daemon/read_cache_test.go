package daemon

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/internal/eventually"
)

// ownVolumeRow returns the node's own row of Volume1.
func (b *testNode) ownVolumeRow() api.VolumeNode {
	b.t.Helper()
	v, err := b.client.Volume(b.t.Context(), "Volume1")
	must(b.t, err)
	for i := range v.Nodes {
		if v.Nodes[i].Node == b.config.Node.Name {
			return v.Nodes[i]
		}
	}
	b.t.Fatalf("the node is not among %+v", v.Nodes)
	return api.VolumeNode{}
}

func (b *testNode) awaitCachedBlocks(blocks api.CachedBlocks, reason string) {
	b.t.Helper()
	eventually.NoError(b.t, "the choice of cached blocks", func() error {
		if s := b.ownVolumeRow().ReadCache; s == nil || s.Blocks != blocks || !strings.Contains(s.Reason, reason) {
			return fmt.Errorf("%+v, want %s, %q", s, blocks, reason)
		}
		return nil
	})
}

// rereadForHits reads the same blocks several times, and returns how many reads the cache has served.
func (b *testNode) rereadForHits() uint64 {
	b.t.Helper()
	const read = "read -P 7 0 64k"
	before := b.ownVolumeRow().CachedRead.IOs
	must(b.t, qemuIO(b.t, b.portal(), "", read, read, read, read))
	return b.ownVolumeRow().CachedRead.IOs - before
}

func TestReadCacheIsShownAndSwitched(t *testing.T) {
	ctx, b := t.Context(), newTestNode(t)
	b.config.Engine.ReadCacheMiB = 16
	b.start()
	b.exportImage(b.disk())
	must(t, qemuIO(t, b.portal(), "", "write -P 7 0 64k"))
	hasHits := func() bool { return b.rereadForHits() > 0 }
	eventually.True(t, "a hit", hasHits)
	row := b.ownVolumeRow()
	if want := (api.ReadCacheStatus{Blocks: api.CachesAll, Memory: 16 << 20, Limit: 16 << 20}); *row.ReadCache != want {
		t.Errorf("the cache is %+v", *row.ReadCache)
	}
	b.awaitMetrics(fmt.Sprintf(`lunar_volume_cached_reads_total{volume="Volume1"} %d`, row.CachedRead.IOs),
		"lunar_read_cache_bytes 1.6777216e+07", "lunar_read_cache_limit_bytes 1.6777216e+07")
	eventually.True(t, "hits in top", func() bool {
		measured := make(chan api.Top)
		go func() {
			top, _ := b.client.Top(ctx, api.TopQuery{Window: 500 * time.Millisecond})
			measured <- top
		}()
		b.rereadForHits()
		top := <-measured
		return len(top.Volumes) == 1 && top.Volumes[0].Split.CachedRead > 0 && top.Nodes[0].Split.CachedRead > 0
	})

	setCache := func(on bool) {
		v, err := b.client.ChangeVolume(ctx, "Volume1", api.ChangeVolume{ReadCache: &on})
		if must(t, err); *v.ReadCache != on {
			t.Fatalf("the setting is not %v", on)
		}
	}
	setCache(false)
	if hits := b.rereadForHits(); hits != 0 {
		t.Errorf("%d hits while the setting is off", hits)
	}
	must(t, qemuIO(t, b.portal(), "", "write -P 8 0 64k"))
	setCache(true)
	must(t, qemuIO(t, b.portal(), "", "read -P 8 0 64k", "write -P 7 0 64k"))
	eventually.True(t, "a hit after the setting is on again", hasHits)
	must(t, b.client.RedirectVolume(ctx, "Volume1", true))
	b.awaitCachedBlocks(api.CachesNone, "redirected")

	setCache(false)
	b.restart()
	b.awaitCachedBlocks(api.CachesNone, "setting is off")
	h, err := b.client.IOHistory(ctx, api.IOHistoryQuery{Kind: api.HistoryVolume})
	must(t, err)
	var charted float32
	for _, s := range h.Samples {
		charted += s.CachedIOPS
	}
	if len(h.Objects) != 1 || charted == 0 || h.Objects[0].CachedIOPS == 0 {
		t.Errorf("the history lacks the hits: %+v", h)
	}

	b.config.Engine.ReadCacheMiB = -1
	b.restart()
	b.awaitCachedBlocks(api.CachesNone, "engine.read_cache_mib")
}

func TestCachedBlocksFollowTheMembers(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	t.Cleanup(c.stop)
	c.exportImage(t)
	c.all[0].awaitCachedBlocks(api.CachesShared, "")
	for i, reason := range []string{"setting is off", "redirected"} { // n2 shares the coordinator's kernel
		_, err := c.all[0].client.ChangeVolume(t.Context(), "Volume1", api.ChangeVolume{ReadCache: new(i == 1)})
		must(t, err)
		c.all[1].awaitCachedBlocks(api.CachesNone, reason)
	}
	must(t, c.all[1].client.LeaveCluster(t.Context(), api.Leave{}))
	c.all[0].awaitCachedBlocks(api.CachesAll, "")
	_, err := c.joinSecond(t)
	must(t, err)
	c.all[0].awaitCachedBlocks(api.CachesShared, "")
}

func TestSmallReadCacheIsExplained(t *testing.T) {
	for _, c := range []struct {
		configured int
		limit      int64
		logged     string
	}{
		{0, 0, "too little memory"}, {4096, 64 << 20, "read_cache_mib is reduced"}, {16, 16 << 20, ""}, {-1, 0, ""},
	} {
		var text bytes.Buffer
		log := slog.New(slog.NewTextHandler(&text, nil))
		_, limit := newReadCache(&config.Engine{ReadCacheMiB: c.configured}, 1, 512<<20, log).Usage()
		if limit != c.limit || !strings.Contains(text.String(), c.logged) || c.logged == "" && text.Len() > 0 {
			t.Errorf("%+v: the limit is %d, and the log has %q", c, limit, &text)
		}
	}
}
