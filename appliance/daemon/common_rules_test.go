package daemon

import (
	"bytes"
	"cmp"
	"errors"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

func TestScheduleFollowsARenameAndCoversTheSuccessor(t *testing.T) {
	b, ctx := newSiteNode(t, 1), t.Context()
	b.createImages("db.img", "new.img", "other.img")
	_, err := b.client.CreateSchedule(ctx, api.ScheduleSpec{
		Name: "s", Task: api.TaskSnapshot, Sources: []string{"Volume1/db.img"}, When: "02:30", Keep: "3",
	})
	must(t, err)
	b.renameImage("db.img", "old.img")
	b.renameImage("new.img", "db.img")
	_, err = b.client.RunSchedule(ctx, "s")
	must(t, err)
	for path, want := range map[string]int{"old.img": 1, "db.img": 1, "other.img": 0} {
		if all, err := b.daemon.parts.images.ImageSnapshots(ctx, "Volume1", path); err != nil || len(all) != want {
			t.Errorf("%s has the snapshots %v, %v", path, all, err)
		}
	}
}

// leaveRoom fills Volume1 until only so many bytes are free beyond its reserve.
func (b *testNode) leaveRoom(bytes int64) {
	b.t.Helper()
	ctx := b.t.Context()
	must(b.t, b.daemon.parts.volumes.With("Volume1", func(_ *volumes.Volume, att *volumes.Attachment) error {
		room, err := images.Room(ctx, "Volume1", att.IO, 0, "")
		must(b.t, err)
		return att.IO.Create(ctx, "filler", protocol.CreateOptions{Size: (room - bytes) &^ 0xfffff, Thick: true})
	}))
}

func TestImportKeepsTheReserve(t *testing.T) {
	b, ctx := newSiteNode(t, 1), t.Context()
	b.leaveRoom(8 << 20)
	transfers, written := b.daemon.parts.transfers, int64(0)
	fill := func(p api.TransferPoint) error {
		image, err := transfers.Export(p.ID)
		for ; err == nil && written < p.Size; written += 1 << 20 {
			err = image.Write(ctx, bytes.Repeat([]byte{1}, 1<<20), written, false)
		}
		return cmp.Or(err, errors.New("all was written"))
	}
	order := api.Transfer{Image: "Volume1/new.img", Size: 24 << 20, Data: 24 << 20}
	apitest.WantRefusal(t, transfers.Transfer(ctx, order, fill), api.Full, "the copy needs")
	if written > 0 {
		t.Errorf("an import of known size has written %d bytes", written)
	}
	order.Data = 0
	apitest.WantRefusal(t, transfers.Transfer(ctx, order, fill), api.Full, "for its own images")
}

func TestConcurrentWritesOfAnImportKeepTheReserve(t *testing.T) {
	const roomMiB, sizeMiB = 8, 24
	b, ctx := newSiteNode(t, 1), t.Context()
	b.leaveRoom(roomMiB << 20) // and less than 1 MiB more
	transfers, data := b.daemon.parts.transfers, bytes.Repeat([]byte{1}, 1<<20)
	var written atomic.Int64
	fill := func(p api.TransferPoint) error {
		image, err := transfers.Export(p.ID)
		if err != nil {
			return err
		}
		var writes errgroup.Group
		for off := int64(0); off < p.Size; off += 1 << 20 {
			writes.Go(func() error {
				err := image.Write(ctx, data, off, false)
				if err == nil {
					written.Add(1)
				}
				return err
			})
		}
		return cmp.Or(writes.Wait(), errors.New("all was written")) // or the transfer would wait for its end
	}
	order := api.Transfer{Image: "Volume1/new.img", Size: sizeMiB << 20}
	apitest.WantRefusal(t, transfers.Transfer(ctx, order, fill), api.Full, "for its own images")
	if n := written.Load(); n == 0 || n > roomMiB+1 {
		t.Errorf("%d MiB were written with room for %d MiB", n, roomMiB)
	}
}

func TestStatusListsMoves(t *testing.T) {
	b, _ := newSites(t)
	ctx := t.Context()
	b.writeNoise()
	b.addSecondVolume()
	_, err := b.client.MoveImage(ctx, api.MoveImage{
		Image: "Volume1/vm/disk.img", To: "Volume2/", MoveOptions: api.MoveOptions{Bandwidth: 1 << 20},
	})
	must(t, err)
	if s, err := b.client.Status(ctx); err != nil || len(s.JobsUnder) != 1 || s.JobsUnder[0].Kind != "image.move" {
		t.Errorf("the jobs are %+v, %v", s.JobsUnder, err)
	}
}

func (b *testNode) addSecondVolume() {
	b.t.Helper()
	_, err := b.client.AddVolume(b.t.Context(), api.AddVolume{Device: b.disk(), Name: "Volume2", Format: "xfs"})
	must(b.t, err)
}
