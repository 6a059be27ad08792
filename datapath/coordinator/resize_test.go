package coordinator_test

import (
	"bytes"
	"errors"
	"sync"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

func TestShrinkOfAgedImageHoldsUpNoOther(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	var during func()
	v.OnStep(func(step string) {
		if step == "shrinking" {
			during()
		}
	})
	during = func() { v.image(t, "other", mib) }
	if err := v.Resize(ctx, v.meta(), "aged", mib, false); !errors.Is(err, coordinator.ErrHoldsData) {
		t.Fatal(err)
	}
	if err := v.Rename(ctx, v.meta(), "aged", "closed"); err != nil {
		t.Fatal(err)
	}

	var late *attachedImage
	var attaching sync.WaitGroup
	during = func() { attaching.Go(func() { late = v.attach(t, "closed") }) }
	err := v.Resize(ctx, v.meta(), "closed", mib+512, true)
	if attaching.Wait(); err != nil || late.view.Size != mib+512 {
		t.Fatalf("a holder has %d bytes: %v", late.view.Size, err)
	}
	if !bytes.Equal(late.read(t, mib, 512), pattern(512, 1)) {
		t.Error("the last sector is lost")
	}
}

// The recall of a growing image may wait for a slow node.
func TestGrowthHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.image(t, "a", mib)
	v.OnStep(func(step string) {
		if step != "resized" {
			return
		}
		if err := v.Create(ctx, v.meta(), "b", protocol.CreateOptions{}); err != nil {
			t.Error(err)
		}
	})
	if err := v.Resize(ctx, v.meta(), "a", 2*mib, false); err != nil {
		t.Fatal(err)
	}
}
