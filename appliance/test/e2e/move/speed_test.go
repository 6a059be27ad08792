package move

import (
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	speedBar       = 1.3
	defaultPoolMiB = 256 // of a node with 2 GiB of memory or more
)

// TestSpeed compares the move of an idle image with each way in which qemu-img copies it between the same volumes.
// The image has 1 GiB of random data, or LUNAR_MIB, and as much in holes; the test needs 4 times that in TMPDIR.
func TestSpeed(t *testing.T) {
	if !bars.Enforced() {
		t.Skip("make suite NAME=move runs it")
	}
	data := int64(1 << 30)
	if n, err := strconv.ParseInt(os.Getenv("LUNAR_MIB"), 10, 64); err == nil {
		data = n * mib
	}
	c := newTwoVolumes(t, lab.ClusterConfig{Size: data + data/4 + volumeSize, Disk: true, PoolMiB: defaultPoolMiB})
	r := &speedRig{twoVolumes: c, size: 2 * data, empty: c.free(other)}
	r.source = c.createDisk(first+"/source.img", r.size, 0, "")
	file, err := c.Lab.RandomFile("random.raw", r.size, int(data/(4*mib)))
	c.Check(err)
	r.source.twin = lab.TwinFile(file)
	r.run("qemu-img", "convert", "-n", "--target-is-zero", "-t", "none", "-f", "raw", "-O", "raw", file,
		c.Nodes[0].URL(r.source.target))
	c.Ctl("target create --allow all %s", copyTarget)

	r.compareSpeed("two coordinators")
	c.PlaceCoordinator(other, c.Nodes[0])
	r.compareSpeed("one coordinator")
}

const (
	copyImage  = other + "/copy.img"
	copyTarget = lab.InitiatorPrefix + "copy"
)

// speedRig has an image on the first volume, and an empty other one, between two measurements.
type speedRig struct {
	*twoVolumes
	source *disk
	size   int64
	empty  int64 // free bytes of the other volume
}

// copyWay is a way to get the image onto the other volume. It returns how long that took, and undoes it.
type copyWay struct {
	name  string
	do    func() time.Duration
	times []time.Duration
}

func (r *speedRig) compareSpeed(placement string) {
	ways := []*copyWay{{name: "image move", do: r.moveThere}}
	for _, flags := range []string{"", "-W -m 16"} {
		ways = append(ways, &copyWay{name: "qemu-img by iSCSI " + flags, do: func() time.Duration { return r.byLUNs(flags) }})
		for _, n := range r.Nodes {
			name := fmt.Sprintf("qemu-img by files on %s %s", n.Name, flags)
			ways = append(ways, &copyWay{name: name, do: func() time.Duration { return r.byFiles(n, flags) }})
		}
	}
	for round := range labtest.Runs(5) {
		for i := range ways {
			way := ways[(round+i)%len(ways)]
			r.regains(other, r.empty)
			r.run("sync")
			way.times = append(way.times, way.do().Round(time.Millisecond))
		}
	}
	ours, fastest := labtest.Median(ways[0].times), time.Duration(math.MaxInt64)
	for i, way := range ways {
		if r.T.Logf("%s: %-35s %v of %v", placement, way.name, labtest.Median(way.times), way.times); i > 0 {
			fastest = min(fastest, labtest.Median(way.times))
		}
	}
	r.T.Logf("%s: ratio %.2f", placement, ours.Seconds()/fastest.Seconds())
	bars.AtMost(r.T, "a move with "+placement+", against the fastest qemu-img", ours,
		time.Duration(speedBar*float64(fastest)))
}

func (r *speedRig) run(argv ...string) time.Duration {
	r.T.Helper()
	began := time.Now()
	_, err := lab.Run(r.Ctx, argv...)
	r.Check(err)
	return time.Since(began)
}

// moveThere measures the command, which ends when the source is deleted.
func (r *speedRig) moveThere() time.Duration {
	began := time.Now()
	r.Ctl("image move %s %s", r.source.image, other)
	took := time.Since(began)
	r.Check(lab.Equal(r.Ctx, string(r.source.twin), r.last().URL(r.source.target)))
	r.regains(first, r.empty)
	r.Ctl("image move %s/source.img %s", other, first)
	return took
}

// convert bypasses the page cache and skips holes. With that cache mode, qemu-img flushes before it ends.
func (r *speedRig) convert(flags, from, to string) time.Duration {
	argv := strings.Fields("qemu-img convert -n --target-is-zero -T none -t none -f raw -O raw " + flags)
	took := r.run(append(argv, from, to)...)
	if got, want := r.image(copyImage).Allocated, r.size/2; got < want || got > want+want/10 {
		r.T.Errorf("the copy takes %d bytes for %d of data", got, want)
	}
	return took
}

// byLUNs reaches each volume at its coordinator.
func (r *speedRig) byLUNs(flags string) time.Duration {
	n, err := r.CoordinatorOf(r.Ctx, other)
	r.Check(err)
	r.Ctl("image create %s --size %d", copyImage, r.size)
	defer r.deleteCopy()
	r.Ctl("target map %s %s --lun 0 --reuse", copyTarget, copyImage)
	defer r.Ctl("target unmap %s 0 --force", copyTarget)
	r.Check(n.AwaitLUN(r.Ctx, copyTarget))
	return r.convert(flags, r.Nodes[0].URL(r.source.target), n.URL(copyTarget))
}

func (r *speedRig) byFiles(n *lab.ClusterNode, flags string) time.Duration {
	r.Ctl("image create %s --size %d", copyImage, r.size)
	defer r.deleteCopy()
	return r.convert(flags, r.fileOn(n, r.source.image), r.fileOn(n, copyImage))
}

func (r *speedRig) deleteCopy() {
	r.Await("delete the copy", func() error { return r.api.DeleteImage(r.Ctx, copyImage, true) })
}
