package fencing

import (
	"context"
	"crypto/tls"
	"errors"
	"hash/crc64"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// fencingLimit is how long fencing may take even on a busy machine. A slow proof delays a takeover but endangers no
// data, because the successor waits for it.
const fencingLimit = 20 * time.Second

// checksum hashes the backing file with direct I/O, bypassing the victim's path.
func (l *testLUN) checksum(b []byte) uint64 {
	l.t.Helper()
	if _, err := l.file.ReadAt(b, l.written); err != nil {
		l.t.Fatal(err)
	}
	return crc64.Checksum(b, crc64.MakeTable(crc64.ECMA))
}

func mappedBuffer(t *testing.T) []byte {
	t.Helper()
	b, err := unix.Mmap(-1, 0, rawBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Munmap(b) })
	return b
}

// awaitWrites returns when the victim's direct writes are seen to change the LUN.
func (l *testLUN) awaitWrites(b []byte) {
	l.t.Helper()
	sum := l.checksum(b)
	eventually.True(l.t, "the victim's writes", func() bool { return l.checksum(b) != sum })
}

// expectNoWrites fails when anything reaches the LUN.
func (l *testLUN) expectNoWrites(b []byte) {
	l.t.Helper()
	sectors, sum := l.counter(sectorsWritten), l.checksum(b)
	for range 3 {
		time.Sleep(7 * time.Millisecond)
		if now := l.counter(sectorsWritten); now != sectors {
			l.t.Errorf("%d sectors were written after the proof", now-sectors)
			return
		}
		if l.checksum(b) != sum {
			l.t.Error("the LUN changed after the proof")
			return
		}
	}
}

func (l *testLUN) requestProof(c *tls.Config, incarnation uint64) (string, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), fencingLimit)
	defer cancel()
	return guard.Ask(ctx, l.address, c, incarnation, "a test")
}

// A daemon with 128 direct writes in flight is killed or stopped at a random moment. After its
// guard's proof the LUN must not change. The test also reports how long the proof took and whether
// writes outlived the daemon.
func TestNothingAfterTheProof(t *testing.T) {
	for _, how := range []struct {
		name    string
		signal  unix.Signal
		follows bool
	}{
		{"by files, killed", unix.SIGKILL, false}, {"by files, stopped", unix.SIGSTOP, false},
		{"by sectors, killed", unix.SIGKILL, true}, {"by sectors, stopped", unix.SIGSTOP, true},
	} {
		t.Run(how.name, func(t *testing.T) {
			l, b := newTestLUN(t), mappedBuffer(t)
			c := l.ca.client("other")
			l.follows = how.follows
			var took []time.Duration
			left := 0
			rng := rand.New(rand.NewPCG(seeds.One(t), uint64(how.signal)))
			for i := range labtest.Runs(2) {
				v := l.start("victim", uint64(i+1))
				l.awaitWrites(b[:block])
				time.Sleep(time.Duration(rng.IntN(30)) * time.Millisecond)
				began := time.Now()
				v.signal(how.signal)
				under := make(chan int64, 1)
				go func() {
					_ = v.cmd.Wait()
					under <- l.counter(inFlight)
				}()
				words, err := l.requestProof(c, uint64(i+1))
				proven := l.counter(sectorsWritten)
				took = append(took, time.Since(began))
				l.must(err)
				if i == 0 {
					t.Log(words)
				}
				if n := <-under; n > 0 {
					left++
				}
				l.expectNoWrites(b)
				if late := l.counter(sectorsWritten) - proven; late > 0 {
					t.Errorf("%d sectors were written after the proof", late)
				}
				v.end()
			}
			slices.Sort(took)
			t.Logf("%s: from the signal to the proof, %d runs: p50 %v, p99 %v, worst %v; writes were left under way in %d",
				how.name, len(took), took[len(took)/2],
				took[(len(took)*99+99)/100-1], took[len(took)-1], left)
			bars.AtMost(t, "the slowest proof", took[len(took)-1], 3*time.Second)
		})
	}
}

// If the machine is off, fencing succeeds by waiting. If its guard is alive, the proof comes first.
func TestLeaseAsks(t *testing.T) {
	l := newTestLUN(t)
	c := l.ca.client("other")
	o := fence.Options{
		Volume: "Volume1", Device: l.path, Cluster: "c", Self: fence.Node{Name: "other", Number: 1, Incarnation: 1}, Admission: admitAll{},
		Log: slog.New(slog.DiscardHandler), AllowUnfenced: true,
		Lease: fence.LeaseOptions{TTL: eventually.Limit, InFlight: time.Second, Margin: 2 * time.Second,
			Ask: func(ctx context.Context, n fence.Node) (string, error) {
				return guard.Ask(ctx, l.address, c, uint64(n.Incarnation), "it does not renew its session")
			}},
	}
	f, err := fence.Open(t.Context(), o)
	l.must(err)
	v := l.start("victim", 4)
	defer v.end()
	v.signal(unix.SIGSTOP)
	proof, err := f.Fence(t.Context(), fence.Victim{Node: fence.Node{Name: "victim", Number: 2, Incarnation: 4}})
	l.must(err)
	t.Log(proof.Took, proof.Detail)
	if proof.Took >= o.Lease.TTL || !strings.Contains(proof.Detail, "guard confirmed the stop") {
		t.Error("the guard's proof was not taken")
	}
	v.end()
	v = l.start("victim", 5)
	defer v.end()
	l.must(unix.Kill(v.guard, unix.SIGKILL))
	v.signal(unix.SIGKILL)
	o.Lease.TTL, o.Lease.Margin = time.Second, 100*time.Millisecond
	f, err = fence.Open(t.Context(), o)
	l.must(err)
	proof, err = f.Fence(t.Context(), fence.Victim{Node: fence.Node{Name: "victim", Number: 2, Incarnation: 5}})
	l.must(err)
	t.Log(proof.Took, proof.Detail)
	if proof.Took < 2100*time.Millisecond || !strings.Contains(proof.Detail, "waited 2.1s") {
		t.Error("the wait did not decide")
	}
	if proof.Took > fencingLimit {
		t.Errorf("fencing by a wait of 2.1 s took %v", proof.Took)
	}
}

type admitAll struct{}

func (admitAll) Admitted(context.Context, fence.Node) (bool, error) { return true, nil }

// A request from outside the cluster, or for another incarnation, must not end the daemon.
func TestGuardRefuses(t *testing.T) {
	l := newTestLUN(t)
	out := l.ca.issue("evicted")
	l.ca.revoked = strconv.FormatInt(l.ca.serial, 16)
	v := l.start("victim", 9)
	defer v.end()
	member := l.ca.client("other")
	for _, incarnation := range []uint64{8, 10} {
		if _, err := l.requestProof(member, incarnation); !errors.Is(err, guard.ErrRefused) {
			t.Errorf("incarnation %d: %v", incarnation, err)
		}
	}
	foreign := newTestCA(t).client("other")
	foreign.InsecureSkipVerify = true
	revoked := member.Clone()
	cert, err := tls.LoadX509KeyPair(out+"/cert", out+"/key")
	l.must(err)
	revoked.Certificates = []tls.Certificate{cert}
	none := member.Clone()
	none.Certificates = nil
	for name, c := range map[string]*tls.Config{"foreign": foreign, "revoked": revoked, "none": none} {
		answer, err := l.sendRaw(c, "end 9 a test\n")
		if answer != "" || err == nil || !strings.Contains(err.Error(), "remote error: tls:") {
			t.Errorf("certificate %s: got %q and %v, want a TLS alert", name, answer, err)
		}
	}
	for _, line := range []string{"yield\n", "end 9\n", strings.Repeat("x", 1000), "end 9 \x01\n"} {
		answer, err := l.sendRaw(member, line)
		if strings.HasPrefix(answer, "ended") || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%.20q: got %q and %v", line, answer, err)
		}
	}
	l.awaitSectors()
	if _, err := l.requestProof(member, 9); err != nil {
		t.Error(err)
	}
}

// awaitSectors returns when the daemon is seen to write, which shows that nothing has ended it.
func (l *testLUN) awaitSectors() {
	l.t.Helper()
	before := l.counter(sectorsWritten)
	eventually.True(l.t, "the daemon's writes", func() bool { return l.counter(sectorsWritten) != before })
}

// sendRaw sends raw bytes, and returns what comes back.
func (l *testLUN) sendRaw(c *tls.Config, line string) (string, error) {
	l.t.Helper()
	conn, err := tls.Dial("tcp", l.address, c)
	l.must(err)
	defer conn.Close()
	_, writeErr := conn.Write([]byte(line)) // the guard's alert can be read even if this fails
	l.must(conn.SetReadDeadline(time.Now().Add(eventually.Limit)))
	answer := make([]byte, 1000)
	n, err := conn.Read(answer)
	return string(answer[:n]), errors.Join(writeErr, err)
}

// The daemon restarts while its old guard is still alive. The new guard must take over the port and
// answer for both incarnations.
func TestRestartTakesThePort(t *testing.T) {
	l, b := newTestLUN(t), mappedBuffer(t)
	c := l.ca.client("other")
	first := l.start("victim", 1)
	first.signal(unix.SIGKILL)
	_ = first.cmd.Wait()
	awaitUnmounted(t, l.path)
	l.expectNoWrites(b)
	second := l.start("victim", 2)
	defer second.end()
	words, err := l.requestProof(c, 1)
	l.must(err)
	t.Log(words)
	eventually.True(t, "the first guard's end", func() bool { return unix.Kill(first.guard, 0) != nil })
	if words, err = l.requestProof(c, 1); err != nil || !strings.Contains(words, "earlier guard") {
		t.Fatal("the second guard does not know of the first:", words, err)
	}
	l.awaitSectors()
	words, err = l.requestProof(c, 2)
	l.must(err)
	t.Log(words)
	l.expectNoWrites(b)
	first.end()
}

// A restored database reuses an incarnation number. The old guard's proof for that number must not
// count for the new daemon.
func TestNumberGivenAgain(t *testing.T) {
	l, b := newTestLUN(t), mappedBuffer(t)
	c := l.ca.client("other")
	first := l.start("victim", 5)
	first.signal(unix.SIGKILL)
	_ = first.cmd.Wait()
	awaitUnmounted(t, l.path)
	l.expectNoWrites(b)
	second := l.start("victim", 5)
	defer second.end()
	eventually.True(t, "the first guard's end", func() bool { return unix.Kill(first.guard, 0) != nil })
	words, err := l.requestProof(c, 5)
	l.must(err)
	t.Log(words)
	if strings.Contains(words, "earlier guard") {
		t.Error("the second daemon is called dead by the word about the first")
	}
	l.expectNoWrites(b)
	first.end()
}
