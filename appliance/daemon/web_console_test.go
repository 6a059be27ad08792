package daemon

import (
	"bytes"
	"context"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/device"
	"lunar/internal/eventually"
	"lunar/internal/memory"
)

func TestWebDisks(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	path := b.disk()
	b.config.Storage.Devices = []string{path}
	client := b.start()
	want := func(state api.DiskState, fileSystem string) {
		t.Helper()
		disks, err := client.Disks(ctx)
		must(t, err)
		if len(disks) != 1 || disks[0].Size != 512<<20 || disks[0].State != state || disks[0].FileSystem != fileSystem {
			t.Fatalf("%+v, want one that is %s", disks, state)
		}
	}
	want(api.DiskFree, "")
	dev, err := device.Open(path)
	must(t, err)
	defer dev.Close()
	claim, err := dev.Claim()
	must(t, err)
	want(api.DiskInUse, "")
	must(t, claim.Close())
	must(t, dev.WaitUnused(ctx))
	_, err = client.AddVolume(ctx, api.AddVolume{Device: path, Format: "xfs"})
	must(t, err)
	want(api.DiskVolume, "")
	must(t, client.EjectVolume(ctx, "Volume1"))
	must(t, dev.WaitUnused(ctx))
	want(api.DiskHasData, "xfs")
}

func TestWebUpload(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	path := b.disk()
	client := b.start()
	_, err := client.AddVolume(ctx, api.AddVolume{Device: path, Format: "xfs"})
	must(t, err)
	data := strings.Repeat("\x5a", 3<<20)
	upload := func(file, body string, dryRun bool) error {
		u := api.Upload{Image: "Volume1/up.img", File: file, Size: int64(len(data)), DryRun: dryRun}
		_, err := b.daemon.parts.console.Upload(ctx, u, strings.NewReader(body))
		return err
	}
	apitest.WantRefusal(t, upload("a.img", "PK\x03\x04"+data[4:], true), api.Invalid, "ZIP")
	apitest.WantRefusal(t, upload("a.vhd", data, false), api.Invalid, "vhd")
	apitest.WantRefusal(t, upload("a.img", data[:2<<20], false), api.Invalid, "ended after")
	must(t, upload("a.img", data[:4096], true))
	must(t, upload("a.img", data, false)) // proves that the earlier uploads left no image
	apitest.WantRefusal(t, upload("a.img", data, true), api.Exists, "another name")
	_, err = client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = client.Map(ctx, iqn, api.Map{Image: "Volume1/up.img"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "read -P 0x5a 0 3M"))
}

func TestUploadWaitsForTheNodesMemory(t *testing.T) {
	b, ctx := newTestNode(t), t.Context()
	path := b.disk()
	_, err := b.start().AddVolume(ctx, api.AddVolume{Device: path, Format: "xfs"})
	must(t, err)
	zstd := exec.Command("zstd", "--long=26")
	zstd.Stdin = strings.NewReader(strings.Repeat("\x5a", 1<<20))
	packed, err := zstd.Output()
	must(t, err)
	const left = memory.Unreserved + 1
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	uploaded := make(chan error, 1)
	must(t, memory.Jobs().Run(ctx, func(other *memory.Reservation) error {
		if err := other.Grow(memory.Jobs().Size() - left); err != nil { // other tests may have borrowed buffers
			return err
		}
		go func() {
			u := api.Upload{Image: "Volume1/up.img", File: "a.img.zst", Size: int64(len(packed))}
			_, err := b.daemon.parts.console.Upload(ctx, u, bytes.NewReader(packed))
			uploaded <- err
		}()
		eventually.True(t, "the upload has ended, or is ahead of later work", func() bool {
			return len(uploaded) > 0 ||
				memory.Jobs().Run(noWait, func(r *memory.Reservation) error { return r.Grow(left) }) != nil
		})
		if len(uploaded) > 0 {
			t.Error("the upload did not wait")
		}
		return nil
	}))
	must(t, <-uploaded)
}

func TestWebHistoryOutlivesRestart(t *testing.T) {
	b := newTestNode(t)
	b.config.Web.Address = "127.0.0.1:0"
	path := b.disk()
	b.start()
	b.exportImage(path)
	hasWrites := func() bool {
		h, err := b.client.History(t.Context())
		must(t, err)
		return slices.ContainsFunc(h.Day.Samples, func(s api.LoadSample) bool { return s.WriteBytes > 0 })
	}
	eventually.True(t, "writes are recorded", func() bool {
		must(t, qemuIO(t, b.portal(), "", "write 0 4k"))
		return hasWrites()
	})
	b.restart()
	eventually.True(t, "the history is loaded", hasWrites)
}
