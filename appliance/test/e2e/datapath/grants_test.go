package datapath

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
)

const grantedSize = 6 * mib

// grantedImage is an image that a neighbour changes and the remote node reads.
type grantedImage struct {
	path   string
	reader *volume.Image
	writer *neighbour
	want   []byte
}

// grantRun changes two images at random.
type grantRun struct {
	*node
	rng       *rand.Rand
	images    []*grantedImage
	snapshots []string
	checked   int // granted extents
}

// TestGrantsFollowTheFiles compares what a remote node is granted with FIEMAP after each change. It
// needs only reads from the device, and so runs on any kernel.
func TestGrantsFollowTheFiles(t *testing.T) {
	const rounds, steps = 9, 24
	forEachFileSystem(t, func(t *testing.T, fs filesystem.Type) {
		device := scratchDevice(t, fs, 600*mib).Path
		prepareFiles(t, device, "qemu-img create -q -f raw hinted 6M; truncate -s 6M plain")
		n := start(t, device, 1, overTheWire, func(n *node) { n.term.Quiet = 100 * time.Millisecond })
		g := &grantRun{node: n, rng: rand.New(rand.NewPCG(1, 0))}
		for _, path := range []string{"hinted", "plain"} {
			im := &grantedImage{path, n.open(path), n.openAsNeighbour(path), make([]byte, grantedSize)}
			g.images = append(g.images, im)
		}
		for round := 0; round < rounds && !t.Failed(); round++ {
			for off := int64(0); off < grantedSize; off += protocol.Region {
				n.awaitGrant(g.images[0].reader, off)
				n.awaitGrant(g.images[1].reader, off)
			}
			g.overwriteGranted(g.images[0])
			g.overwriteGranted(g.images[1])
			if fs == filesystem.XFS && round%3 == 1 {
				g.turnSnapshots(round)
			}
			for range steps {
				what := g.change()
				g.check(g.images[0], what)
				g.check(g.images[1], what)
			}
		}
		if g.checked < rounds*steps {
			t.Errorf("only %d granted extents were checked", g.checked)
		}
	})
}

// overwriteGranted writes to each extent that the remote node may write, which recalls nothing.
func (g *grantRun) overwriteGranted(im *grantedImage) {
	for e := range im.reader.Layout().In(layout.Range{Len: grantedSize}) {
		if e.State.Writable() {
			p := pattern(4096, byte(g.rng.Uint32()))
			im.writer.write(p, e.FileOff)
			copy(im.want[e.FileOff:], p)
		}
	}
	g.check(im, "overwrites")
}

func (g *grantRun) turnSnapshots(round int) {
	if len(g.snapshots) > 0 && g.rng.IntN(2) == 0 {
		g.must(g.vol.DeleteSnapshot(ctx, g.snapshots[0], ""))
		g.snapshots = g.snapshots[1:]
		return
	}
	g.snapshots = append(g.snapshots, fmt.Sprint("s", round))
	g.snapshot(g.snapshots[len(g.snapshots)-1], "hinted", "plain")
}

// change makes one change and describes it.
func (g *grantRun) change() string {
	i, unit := g.rng.IntN(2), []int64{512, 4096, 4096}[g.rng.IntN(3)]
	im, other := g.images[i], g.images[1-i]
	r := layout.Range{Len: unit * (1 + g.rng.Int64N([]int64{4, 4, 300}[g.rng.IntN(3)]))}
	r.Off = g.rng.Int64N((grantedSize-r.Len)/unit) * unit
	p, want, what := pattern(int(r.Len), byte(g.rng.Uint32())), im.want[r.Off:r.End()], "write"
	switch kind := g.rng.IntN(100); {
	case kind < 12:
		what = "unmap"
		g.must(g.coord.Unmap(ctx, im.writer.call, []layout.Range{r}))
		clear(want)
	case kind < 20:
		what = "compare and write"
		_, err := g.coord.CompareAndWrite(ctx, im.writer.call, want[:512], p[:512], r.Off, false)
		g.must(err)
		copy(want, p[:512])
	case kind < 22:
		what = "defragment"
		_, err := g.coord.Parts().Defragmenter.Defragment(ctx, "n3", im.path, func(coordinator.DefragmentProgress) {})
		g.must(err)
	case kind < 24:
		what, im.want = "grow", append(im.want, make([]byte, r.Len)...)
		meta := protocol.Meta{Key: protocol.NewKey(), Epoch: 1}
		g.must(g.coord.Resize(ctx, meta, im.path, int64(len(im.want)), false))
	case kind < 34 && unit == 4096 && g.coord.FS() == filesystem.XFS:
		what = "copy"
		from := layout.Range{Off: g.rng.Int64N((grantedSize-r.Len)/unit) * unit, Len: r.Len}
		g.must(g.coord.Copy(ctx, im.writer.call, r.Off, other.writer.call, from))
		copy(want, other.want[from.Off:])
	default:
		im.writer.write(p, r.Off)
		copy(want, p)
	}
	return fmt.Sprintf("%s of %v in %s", what, r, im.path)
}

// check compares what the remote node is granted of an image with FIEMAP and with the content.
func (g *grantRun) check(im *grantedImage, after string) {
	granted := im.reader.Layout()
	var file *layout.Layout
	g.inspect(im.path, func(f *os.File) error {
		extents, err := filesystem.Extents(f, layout.Range{Len: granted.Size()})
		if err == nil {
			file, err = layout.New(granted.Size(), extents)
		}
		return err
	})
	for d := range layout.Diff(granted, file) {
		has, is := d.Before, d.After
		fewerRights := has.State == layout.Shared && is.State == layout.Written && has.DevOff == is.DevOff
		if has.State != layout.Withheld && !(has.State.Zero() && is.State.Zero()) && !fewerRights {
			g.t.Fatalf("after the %s, %s is granted as %v and is %v", after, im.path, has, is)
		}
	}
	for e := range granted.In(layout.Range{Len: grantedSize}) {
		if !e.State.Readable() {
			continue
		}
		if g.checked++; !bytes.Equal(read(g.t, im.reader, e.FileOff, int(e.Len)), im.want[e.FileOff:e.End()]) {
			g.t.Fatalf("after the %s, %s has wrong data in %v", after, im.path, e)
		}
	}
}
