package csi

import (
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// The source has more extents than a coordinator shares in one step.
const (
	pieces = 600
	stride = 64 << 10
)

// eachPiece returns qemu-io's commands to read or write the source's blocks.
func eachPiece(verb string) (commands []string) {
	for i := range pieces {
		commands = append(commands, fmt.Sprintf("%s -q -P %d %d 4k", verb, i%255+1, i*stride))
	}
	return commands
}

// TestUnfinishedCopies counts no snapshot, clone or restore as done that is not.
func TestUnfinishedCopies(t *testing.T) {
	s := openSite(t, 10*time.Minute)
	s.lab.FinishDelay = time.Hour
	s.serve("")
	s.must(s.lunard.UseReflinks(s.ctx, pool))
	v := s.volume("pvc-source", "", 48*mib)
	s.must(v.create())
	s.must(v.attach("a"))
	s.must(s.qemuIO(v.published, eachPiece("write")...))
	s.must(v.detach("a"))
	cloned := v.clone("pvc-cloned")
	s.ok(s.api.CreateSnapshot(s.ctx, api.CreateSnapshot{Images: []string{v.id}, Name: v.name})) // by a killed call
	s.refused(v.snapshot(), codes.Unavailable, "not finished")
	v.snapshotID = v.id + "@" + v.name
	v.checkReady(false)
	restored := v.clone("pvc-restored")

	for _, c := range []*testVolume{restored, cloned} {
		s.copyWithoutRoom(c)
		s.must(c.create())
		s.must(c.attach("a"))
		s.must(s.qemuIO(c.published, eachPiece("read")...))
		s.must(errors.Join(c.detach("a"), c.delete()))
	}
	s.lab.FinishDelay = 0
	s.must(errors.Join(s.lunard.Stop(), s.lunard.Start(s.ctx)))
	s.must(lab.Poll(waitLimit, v.snapshot))
	v.checkReady(true)
	s.must(errors.Join(v.deleteSnapshot(), v.delete()))
	s.checkEmpty()
}

func (v *testVolume) checkReady(want bool) {
	v.s.t.Helper()
	listed, err := v.s.ListSnapshots(v.s.ctx, &csi.ListSnapshotsRequest{SnapshotId: v.snapshotID})
	if v.s.must(err); listed.GetEntries()[0].GetSnapshot().GetReadyToUse() != want {
		v.s.t.Errorf("%v, want ready: %t", listed, want)
	}
}

// copyWithoutRoom fills the pool after the driver has checked its space.
func (s *testSite) copyWithoutRoom(c *testVolume) {
	filler := s.volume("pvc-filler", "", 1024*mib)
	s.must(filler.create())
	s.must(filler.attach("a"))
	fill := sync.OnceFunc(func() { s.fill(filler) })
	undo := s.interpose(func(r *http.Request) {
		if r.Method == http.MethodPost {
			fill()
		}
	}, nil)
	s.refused(c.create(), codes.ResourceExhausted, "")
	undo()
	if image, err := s.api.Image(s.ctx, pool+"/kubernetes/"+c.name+".img"); api.CodeOf(err) != api.NotFound {
		s.t.Errorf("a failed copy has left %+v: %v", image, err)
	}
	s.must(errors.Join(filler.detach("a"), filler.delete()))
	s.must(lab.Poll(waitLimit, c.create)) // XFS frees blocks in the background
}

// fill writes to a volume until not one more block fits.
func (s *testSite) fill(v *testVolume) {
	s.qemuIO(v.published, "write -z 0 320M")
	at := 320 * mib
	for _, size := range []int{256 << 10, 4 << 10} {
		for err := error(nil); err == nil; {
			var commands []string
			for range 64 {
				commands, at = append(commands, fmt.Sprintf("write -q %d %d", at, size)), at+size
			}
			err = s.qemuIO(v.published, commands...)
		}
	}
}
