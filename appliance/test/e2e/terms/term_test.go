package terms

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

// TestAcknowledgedIsThereInTheNextTerm cuts the coordinator's power after it has acknowledged
// writes and unmaps, without a flush (Durable, ReadAfterWrite).
func TestAcknowledgedIsThereInTheNextTerm(t *testing.T) {
	for _, fs := range []filesystem.Type{filesystem.XFS, filesystem.Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			s := newSAN(t, 2, fs)
			s.beginTerm(0)
			s.nodes[1].create("a", 64*mib)
			ims := s.openAll("a")
			far := s.nodes[1]
			s.must(far.write(ims[1], pattern(mib, 1), 0))
			s.must(far.write(ims[1], pattern(mib, 1), mib))
			s.must(ims[1].Sync())
			s.must(far.write(ims[1], pattern(8192, 2), 20*mib)) // allocates
			s.must(ims[1].Discard(mib, mib))
			s.must(far.write(ims[1], pattern(512, 3), 30*mib+512)) // less than a block
			s.must(s.nodes[0].vol.Resize(ctx, "a", 65*mib, false))
			s.kill()
			s.beginTerm(1)
			for i, n := range s.nodes {
				s.must(ims[i].Sync())
				for _, c := range []struct {
					off  int64
					want []byte
				}{{20 * mib, pattern(8192, 2)}, {mib, make([]byte, mib)}, {30*mib + 512, pattern(512, 3)}, {0, pattern(mib, 1)}} {
					got, err := n.read(ims[i], c.off, len(c.want))
					if err != nil || !bytes.Equal(got, c.want) {
						t.Errorf("%s: Durable: wrong content at %d, %v", n.name, c.off, err)
					}
				}
				if ims[i].Size() != 65*mib {
					t.Errorf("%s: size %d", n.name, ims[i].Size())
				}
			}
		})
	}
}

// TestNothingNeedsACoordinatorAtOnce opens a volume without a coordinator. Requests must wait for
// one.
func TestNothingNeedsACoordinatorAtOnce(t *testing.T) {
	s := newSAN(t, 2, filesystem.XFS)
	created := make(chan error, 1)
	go func() { created <- s.nodes[0].vol.Create(ctx, "a", protocol.CreateOptions{Size: mib}) }()
	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if _, err := s.nodes[1].vol.Stat(short, "a"); !errors.Is(err, volume.ErrWaited) {
		t.Fatal(err)
	}
	s.beginTerm(0)
	s.must(<-created)
	ims := s.openAll("a")
	s.must(s.nodes[1].write(ims[1], pattern(4096, 1), mib/2)) // the node knows now that no write is stalled
	s.kill()
	if st := s.nodes[1].vol.Status(); st.State != volume.Direct && loopdev.OwnKernel() || !st.Orphan || st.Epoch != 1 {
		t.Fatalf("%+v", st)
	}
	written := make(chan error, 1)
	go func() { written <- s.nodes[1].write(ims[1], pattern(4096, 1), 0) }()
	eventually.True(t, "stranded", func() bool { return s.nodes[1].vol.Status().Stranded == 1 })
	s.beginTerm(1)
	s.must(<-written)
	if got, err := s.nodes[0].read(ims[0], 0, 4096); err != nil || !bytes.Equal(got, pattern(4096, 1)) {
		t.Fatal("wrong content", err)
	}
	s.kill()
	if err := s.nodes[0].vol.Follow(ctx, staleCoordinator{}); !errors.Is(err, protocol.ErrStale) {
		t.Fatal("EpochOrder: went back a term:", err)
	}
	s.beginTerm(0)
}

func TestWaitForACoordinatorEnds(t *testing.T) {
	s := newSAN(t, 2, filesystem.XFS, func(n *node) { n.options.Redirected = 4 * time.Second })
	s.beginTerm(1)
	s.nodes[0].create("a", mib)
	ims := s.openAll("a")
	s.kill()
	began := time.Now()
	err := s.nodes[0].vol.Create(ctx, "b", protocol.CreateOptions{Size: mib})
	werr := s.nodes[1].write(ims[1], make([]byte, 512), mib-512)
	if !errors.Is(err, volume.ErrWaited) || werr != nil && !errors.Is(werr, volume.ErrWaited) {
		t.Fatalf("%v, %v", err, werr)
	}
	bars.Promise(t, "two waits of 4 s", time.Since(began), 20*time.Second)
	s.beginTerm(0)
}

type staleCoordinator struct{ protocol.Coordinator }

func (staleCoordinator) Epoch() uint64 { return 1 }

// attachRefuser is a coordinator that cannot attach one image for a while.
type attachRefuser struct {
	protocol.Coordinator
	path string
	err  error

	refused atomic.Int32
	over    atomic.Bool
}

func (r *attachRefuser) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	if path == r.path && !r.over.Load() {
		r.refused.Add(1)
		return protocol.Grant{}, 0, r.err
	}
	return r.Coordinator.Attach(ctx, node, path, h)
}

// TestOneImageThatCannotBeAttachedWaitsAlone checks that all I/O of that image waits, even direct
// I/O, while other images keep working.
func TestOneImageThatCannotBeAttachedWaitsAlone(t *testing.T) {
	s := newSAN(t, 1, filesystem.XFS)
	n := s.nodes[0]
	s.beginTerm(0)
	n.create("a", mib)
	n.create("b", mib)
	a, b := n.open("a"), n.open("b")
	s.must(errors.Join(n.write(a, pattern(4096, 1), 0), n.write(b, pattern(4096, 2), 0)))
	s.kill()
	s.elect(0)
	refuser := &attachRefuser{path: "a", err: unix.ENOMEM}
	defer refuser.over.Store(true)
	s.follow(func(c protocol.Coordinator) protocol.Coordinator {
		refuser.Coordinator = c
		return refuser
	})
	if got, err := n.read(b, 0, 4096); err != nil || !bytes.Equal(got, pattern(4096, 2)) {
		t.Fatal("wrong content", err)
	}
	if st := n.vol.Status(); st.Astray != 1 {
		t.Fatalf("%+v", st)
	}
	var got []byte
	read, refused := make(chan error, 1), refuser.refused.Load()
	go func() {
		var err error
		got, err = n.read(a, 0, 4096)
		read <- err
	}()
	eventually.True(t, "more tries to attach", func() bool { return refuser.refused.Load() >= refused+4 })
	if len(read) > 0 {
		t.Fatal("an image that is not attached was read:", <-read)
	}
	refuser.over.Store(true)
	if err := <-read; err != nil || !bytes.Equal(got, pattern(4096, 1)) {
		t.Fatal("wrong content", err)
	}
	s.must(n.write(a, pattern(4096, 3), 8192))
}

// TestImageThatIsGoneFailsClearly deletes an image in a term that its node had no part in, and
// makes another one of the same name.
func TestImageThatIsGoneFailsClearly(t *testing.T) {
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	near, far := s.nodes[0], s.nodes[1]
	near.create("a", mib)
	near.create("b", mib)
	a, b := far.open("a"), far.open("b")
	s.must(errors.Join(far.write(a, pattern(4096, 1), 0), far.write(b, pattern(4096, 2), 0)))
	s.kill()
	c := s.elect(0)
	s.must(near.vol.Follow(ctx, c))
	c.Expel(far.name, 0)
	s.must(near.vol.Delete(ctx, "a"))
	near.create("a", mib)
	s.must(c.Handover(ctx))
	s.beginTerm(0)
	if _, err := far.read(a, 0, 4096); !errors.Is(err, volume.ErrGone) {
		t.Fatal(err)
	}
	if err := errors.Join(far.write(a, make([]byte, 4096), 0)); !errors.Is(err, volume.ErrGone) {
		t.Fatal(err)
	}
	if got, err := far.read(b, 0, 4096); err != nil || !bytes.Equal(got, pattern(4096, 2)) {
		t.Fatal("wrong content", err)
	}
	var errno syscall.Errno // the first is what an initiator gets
	if _, err := far.read(a, 0, 4096); !errors.As(err, &errno) || errno != syscall.EHOSTUNREACH || a.Size() != mib {
		t.Errorf("an initiator is not sent to another path: %v; %d bytes", errno, a.Size())
	}
	again := far.open("a")
	if got, err := far.read(again, 0, 4096); err != nil || !bytes.Equal(got, make([]byte, 4096)) {
		t.Fatal("NoLeak: wrong content", err)
	}
}

// TestImageThatWasRenamedMeanwhileOpens opens a file by its new name, while the old one is still open.
func TestImageThatWasRenamedMeanwhileOpens(t *testing.T) {
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	near, far := s.nodes[0], s.nodes[1]
	near.create("a", mib)
	old, err := far.vol.OpenImage(ctx, "a")
	s.must(err)
	s.must(far.write(old, pattern(4096, 1), 0))
	s.kill()
	c := s.elect(0)
	s.must(near.vol.Follow(ctx, c))
	c.Expel(far.name, 0)
	s.must(errors.Join(near.vol.Rename(ctx, "a", "b"), c.Handover(ctx)))
	s.beginTerm(0)
	renamed := far.open("b")
	s.must(old.Close(ctx))
	s.kill()
	s.beginTerm(0)
	s.must(far.write(renamed, pattern(4096, 2), mib/2))
	if got, err := far.read(renamed, 0, 4096); err != nil || !bytes.Equal(got, pattern(4096, 1)) {
		t.Fatal("wrong content", err)
	}
}

// TestOverwritesOfAnotherNodeBecomeDirect fills a thin image from a remote node, which is
// redirected, and then overwrites it sequentially. The node must request and be granted all
// extents. On a busy machine more writes precede the grant, so 64 is a bar.
func TestOverwritesOfAnotherNodeBecomeDirect(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	far := s.nodes[1]
	far.create("a", 256*mib)
	im := far.open("a")
	far.fill(im)
	time.Sleep(time.Second) // recently allocated ranges are not granted
	const bar = 64
	before := far.vol.Status()
	paced := before.RedirectedWrite.IOs + bar
	for off := int64(0); off < 256*mib; off += 64 << 10 {
		s.must(far.write(im, pattern(64<<10, 1), off))
		if now := far.vol.Status().RedirectedWrite.IOs; now > paced {
			paced = now
			time.Sleep(100 * time.Millisecond) // the writes must not outrun a grant that gets no CPU
		}
	}
	after := far.vol.Status()
	redirected, maxCount := after.RedirectedWrite.IOs-before.RedirectedWrite.IOs, int64(256)
	t.Logf("%d of 4096 writes were redirected", redirected)
	if bars.Enforced() {
		maxCount = bar
	}
	if redirected > maxCount || after.DirectWrite.IOs-before.DirectWrite.IOs != 4096-redirected {
		t.Errorf("%d writes were redirected: %+v", redirected, after)
	}
	if !im.Layout().Is(layout.Range{Len: 256 * mib}, layout.State.Writable) {
		t.Error("not all is granted")
	}
}
