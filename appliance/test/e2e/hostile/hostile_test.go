package hostile

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	iqn       = "iqn.2026-01.lunar.test:hostile"
	imageSize = 64 << 20
	workers   = 800
	hostiles  = 200
	// The bar for the share of their IOPS that the sessions keep.
	share = 0.9
	// To cancel out other load, rounds with and without hostile clients alternate, and the median
	// of their ratios counts.
	round           = 400 * time.Millisecond
	shortRounds     = 5
	measuredRounds  = 61       // a round's ratio varies by more than the distance to the bar
	maxMemoryGrowth = 64 << 20 // bytes that hostile connections may leave allocated
	// Resident memory includes garbage, which a long attack lets grow to the size of the live heap. So it is
	// checked after memoryRounds, and the further rounds must not add to the live heap.
	memoryRounds  = 15
	maxHeapGrowth = 8 << 20
)

// TestOthersKeepTheirIOPS opens 1,000 connections, of which 200 are hostile.
func TestOthersKeepTheirIOPS(t *testing.T) {
	t.Setenv("GODEBUG", "gctrace=1") // for the live heap
	node, portal := serve(t)
	idle := usage(t, node)
	readers := openSessions(t, portal)
	readers.measureIOPS(t) // so that the baseline includes their own I/O
	busy := usage(t, node)
	var calm, besieged, kept []float64
	var worst, early resourceUsage
	rounds := shortRounds
	if bars.Enforced() {
		rounds = measuredRounds
	}
	for i := range rounds {
		alone := readers.measureIOPS(t)
		end := startHostileClients(hostiles, portal, iqn)
		time.Sleep(round / 2) // until all have connected
		beside := readers.measureIOPS(t)
		if now := usage(t, node); now.descriptors > worst.descriptors {
			worst = now
		}
		end()
		if i < memoryRounds {
			early = usage(t, node)
		}
		calm, besieged, kept = append(calm, alone), append(besieged, beside), append(kept, beside/alone)
	}
	t.Logf("%d rounds: IOPS alone %.0f, besieged %.0f, kept %.2f", len(kept), labtest.Median(calm),
		labtest.Median(besieged), labtest.Median(kept))
	if labtest.Median(kept) < share {
		bars.Missed(t, "the sessions keep %.2f of their IOPS, want %.2f", labtest.Median(kept), share)
	}
	if labtest.Median(besieged) == 0 {
		t.Errorf("the sessions stood still beside the hostile clients: %.0f, alone %.0f", besieged, calm)
	}
	if worst.descriptors < busy.descriptors+hostiles/4 {
		t.Errorf("%d descriptors with the attackers, %d without: where are they?", worst.descriptors, busy.descriptors)
	}
	after := usage(t, node)
	labtest.Check(t, lab.Poll(30*time.Second, func() error {
		if after = usage(t, node); after.descriptors > busy.descriptors {
			return fmt.Errorf("%d descriptors, %d before the attack", after.descriptors, busy.descriptors)
		}
		return nil
	}))
	if early.memory > busy.memory+maxMemoryGrowth {
		t.Errorf("%d MiB of memory, %d before the attack", early.memory>>20, busy.memory>>20)
	}
	if rounds > memoryRounds && (early.liveHeap == 0 || after.liveHeap > early.liveHeap+maxHeapGrowth) {
		t.Errorf("a live heap of %d MiB, %d after %d rounds", after.liveHeap>>20, early.liveHeap>>20, memoryRounds)
	}
	t.Logf("idle %v; 800 sessions %v; besieged %v; afterwards %v", idle, busy, worst, after)
}

// TestFloodLocksNobodyOut opens more connections, from many addresses, than the daemon takes; none
// of them logs in. Sessions from another address come in all the same.
func TestFloodLocksNobodyOut(t *testing.T) {
	const addresses, each = 16, 160 // together more than max_connections, 2,048
	node, portal := serve(t)
	before := usage(t, node)
	var flood []net.Conn
	t.Cleanup(func() { closeAll(flood) })
	for i := range addresses * each {
		conn, err := dial(fmt.Sprintf("127.0.0.%d", 10+i%addresses), portal)
		labtest.Check(t, err)
		flood = append(flood, conn)
	}
	full := usage(t, node)
	for i := range 20 {
		s, err := login("127.0.0.1", portal, iqn, i)
		labtest.Check(t, err)
		defer s.conn.Close()
		if good, err := s.read(0); err != nil || !good {
			t.Fatalf("session %d: good %v: %v", i, good, err)
		}
	}
	closeAll(flood)
	labtest.Check(t, lab.Poll(10*time.Second, func() error {
		if now := usage(t, node); now.descriptors > before.descriptors+20 {
			return fmt.Errorf("%d descriptors, %d before the flood", now.descriptors, before.descriptors)
		}
		return nil
	}))
	t.Logf("before %v; %d connections %v; afterwards %v", before, len(flood), full, usage(t, node))
}

func closeAll(conns []net.Conn) {
	for _, c := range conns {
		_ = c.Close()
	}
}

// serve starts a node with an image full of data.
func serve(t *testing.T) (node *lab.Lunard, portal string) {
	node, portal, url, l := serveURL(t)
	source, err := l.RandomFile("source.raw", imageSize, 8)
	labtest.Check(t, err)
	labtest.Check(t, lab.Upload(t.Context(), source, url))
	return node, portal
}

// serveURL starts a node with an image that is empty.
func serveURL(t *testing.T) (node *lab.Lunard, portal, url string, l *lab.Lab) {
	if testing.Short() {
		t.Skip("end-to-end tests are left out with -short")
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root: loop devices and mounts")
	}
	if _, err := exec.LookPath("mkfs.xfs"); err != nil {
		t.Skipf("%v: run appliance/test/packages.sh client", err)
	}
	ctx := t.Context()
	l = openLab(t)
	device, err := l.Loop("lun.img", 1<<30)
	labtest.Check(t, err)
	if node, err = l.Lunard(ctx, lab.Config{}); err != nil {
		t.Fatal(err)
	}
	export, err := node.ServeImage(ctx, device.Path, fmt.Sprint(imageSize), iqn)
	labtest.Check(t, err)
	return node, fmt.Sprintf("127.0.0.1:%d", node.Ports[0]), export.URLs[0], l
}

func openLab(t *testing.T) *lab.Lab {
	t.Helper()
	dir, err := os.MkdirTemp("", "hostile") // t.TempDir's path is too long for a unix socket
	labtest.Check(t, err)
	l, err := lab.Open(dir, programs(t))
	labtest.Check(t, err)
	l.Recording = l.Path("api.jsonl")
	t.Cleanup(func() {
		labtest.Check(t, l.Close())
		labtest.CheckRecording(t, l)
		labtest.Check(t, os.RemoveAll(dir))
	})
	return l
}

// programs returns the folder of lunard and lunarctl, building them if necessary.
func programs(t *testing.T) string {
	t.Helper()
	dir, done, err := lab.Programs(t.Context())
	labtest.Check(t, err)
	t.Cleanup(done)
	return dir
}

// sessionGroup is the well-behaved sessions.
type sessionGroup []*session

func openSessions(t *testing.T, portal string) sessionGroup {
	t.Helper()
	c := make(sessionGroup, workers)
	for i := range c {
		s, err := login("127.0.0.1", portal, iqn, i)
		labtest.Check(t, err)
		t.Cleanup(func() { s.conn.Close() })
		c[i] = s
	}
	return c
}

// measureIOPS reads on every session for one round and returns the reads per second.
func (c sessionGroup) measureIOPS(t *testing.T) float64 {
	t.Helper()
	began := time.Now()
	end := began.Add(round)
	failed := make(chan error, len(c))
	var all sync.WaitGroup
	for i, s := range c {
		s.reads = 0
		all.Go(func() {
			r := rand.New(rand.NewPCG(uint64(i), 1))
			for time.Now().Before(end) {
				good, err := s.read(uint32(r.IntN(imageSize/4096)) * blocks)
				if err != nil || !good {
					failed <- fmt.Errorf("session %d: good %v: %w", i, good, err)
					return
				}
				s.reads++
			}
		})
	}
	all.Wait()
	select {
	case err := <-failed:
		t.Fatal(err)
	default:
	}
	var reads uint64
	for _, s := range c {
		reads += s.reads
	}
	return float64(reads) / time.Since(began).Seconds()
}

// resourceUsage is the daemon's use of memory and other resources.
type resourceUsage struct {
	memory      int64 // resident, bytes
	liveHeap    int64 // after the last garbage collection, bytes; 0 without GODEBUG=gctrace=1
	descriptors int
}

func (u resourceUsage) String() string {
	return fmt.Sprintf("%d MiB, %d MiB of live heap, %d descriptors", u.memory>>20, u.liveHeap>>20, u.descriptors)
}

var (
	residentLine   = regexp.MustCompile(`(?m)^VmRSS:\s+(\d+) kB$`)
	collectionLine = regexp.MustCompile(`\d+->\d+->(\d+) MB`)
)

func usage(t *testing.T, node *lab.Lunard) resourceUsage {
	t.Helper()
	proc := filepath.Join("/proc", strconv.Itoa(node.PID()))
	fds, err := os.ReadDir(filepath.Join(proc, "fd"))
	labtest.Check(t, err)
	status, err := os.ReadFile(filepath.Join(proc, "status"))
	labtest.Check(t, err)
	kb, err := strconv.ParseInt(string(residentLine.FindSubmatch(status)[1]), 10, 64)
	labtest.Check(t, err)
	u := resourceUsage{memory: kb << 10, descriptors: len(fds)}
	if all := collectionLine.FindAllStringSubmatch(node.Log(), -1); len(all) > 0 {
		mib, err := strconv.ParseInt(all[len(all)-1][1], 10, 64)
		labtest.Check(t, err)
		u.liveHeap = mib << 20
	}
	return u
}
