package coordinator_test

import (
	"bytes"
	"context"
	"errors"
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

	during = func() {
		if _, _, err := v.Attach(ctx, "n1", "closed", &holder{}); !errors.Is(err, coordinator.ErrInUse) {
			t.Errorf("an open during the shrink: %v", err)
		}
		impatient, cancel := context.WithCancel(ctx)
		cancel()
		if err := v.Resize(impatient, v.meta(), "closed", 2*agedSize, false); !errors.Is(err, coordinator.ErrInUse) {
			t.Errorf("a second resize has not waited for the shrink: %v", err)
		}
		must(t, v.Withhold(ctx))
	}
	must(t, v.Resize(ctx, v.meta(), "closed", mib+512, true))
	late := v.attach(t, "closed")
	if late.view.Size != mib+512 {
		t.Fatalf("a holder has %d bytes", late.view.Size)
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
