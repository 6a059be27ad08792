package size

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/internal/bars"
)

const (
	listBar   = time.Second
	listLimit = 5 * time.Second // a call is abandoned then, and counts with this duration

	extentsPerBlock = 251 // the most that a block of an extent map holds
)

// listPaths returns the calls behind lunarctl's lists, its status, and the pages of the console.
func listPaths(im *image) []string {
	const volume = "volumes/" + lab.ClusterVolume
	one := "images/" + lab.ClusterVolume + "/" + url.PathEscape(im.path)
	return []string{
		"status", "volumes", volume, volume + "/space", volume + "/snapshot-space", volume + "/attachments",
		"images", "images?limit=1", one, one + "/snapshots", "snapshots", "snapshots?volume=" + lab.ClusterVolume,
		"targets", "sessions", "hosts", "limits", "moves", "forwards", "jobs", "log",
		"backups", "backup-ages", "backup-folders", "schedules", "replicas", "sites",
		"cluster", "nodes", "networks", "heartbeats", "disks", "history", "top?window=100ms&limit=20",
		"alerts/channels", "tokens", "endpoint", "settings", "reasons", "web/users",
	}
}

// No list reads an extent map or waits for one: neither while the coordinator reads the image's map, nor afterwards.
// Nothing has read the maps of the snapshots. Once the image's map is read, `image show` has its true extent count.
func TestListsAndExtentCount(t *testing.T) {
	s := newSite(t)
	s.eachSize(2, func(t *testing.T, im *image) {
		s.export(im)
		follower, coordinator := s.Others(s.coordinator())[0], s.Others(s.coordinator())[1]
		h := s.connect(follower, im)
		s.check(h.awaitExtentMap())
		s.check(s.Move(s.ctx, coordinator)) // the new coordinator has no map in memory

		cold, warm := slowestCalls{}, slowestCalls{}
		var firstPass time.Duration
		began := time.Now()
		waited := s.repeatUntilExtentMap(h, func() {
			cold.measure(s, im, follower, coordinator)
			firstPass = cmp.Or(firstPass, time.Since(began))
		})
		// A small map is read before a pass ends. A large map must outlast the pass by the bar, or a call that waits for
		// the map could go unnoticed.
		if isLarge := time.Duration(im.extents/extentsPerBlock)*s.latency > 2*listLimit; isLarge && waited < firstPass+listBar {
			t.Errorf("the map was cold for only %v, and the first pass took %v", waited, firstPass)
		}
		cold.judge(t, fmt.Sprintf("while the map is read, for %v", waited.Round(time.Millisecond)))
		warm.measure(s, im, follower, coordinator)
		warm.judge(t, "after the map is read")

		for _, n := range []*lab.ClusterNode{follower, coordinator} {
			shown, err := n.API.Image(s.ctx, im.name())
			s.check(err)
			// The host's one write has unshared a unit, which cuts an extent in two.
			if shown.Extents < im.extents || shown.Extents > im.extents+2 {
				t.Errorf("image show on node %s has %d extents; the file has %d", n.Name, shown.Extents, im.extents)
			}
		}
	})
}

// slowestCalls holds the longest duration of each call.
type slowestCalls map[string]time.Duration

// measure makes each call once on each node. It goes through the paths first, so that a short wait for a map sees the
// calls that concern images on all nodes.
func (calls slowestCalls) measure(s *site, im *image, nodes ...*lab.ClusterNode) {
	for _, path := range listPaths(im) {
		for _, n := range nodes {
			began := time.Now()
			if err := get(s.ctx, n, path); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				s.t.Errorf("GET /v1/%s on node %s: %v", path, n.Name, err)
			}
			calls[path] = max(calls[path], time.Since(began).Round(time.Millisecond))
		}
	}
}

func (calls slowestCalls) judge(t *testing.T, when string) {
	t.Helper()
	slowest := ""
	for _, path := range slices.Sorted(maps.Keys(calls)) {
		bars.AtMost(t, fmt.Sprintf("GET /v1/%s %s,", path, when), calls[path], listBar)
		if calls[path] > calls[slowest] {
			slowest = path
		}
	}
	t.Logf("%s, the slowest call was /v1/%s with %v", when, slowest, calls[slowest])
}

func get(ctx context.Context, n *lab.ClusterNode, path string) error {
	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	transport := http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", n.Socket)
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://lunard/v1/"+path, http.NoBody)
	if err != nil {
		return err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}
