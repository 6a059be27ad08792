package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/filesystem"
)

// The coordinator drops the holders of an expelled node, and its session detaches them again later.
func TestLateDetachLeavesOtherHolders(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	first := v.image(t, "a", mib)
	if err := v.Detach(ctx, first.call, first.id); err != nil {
		t.Fatal(err)
	}
	v.attach(t, "a")
	if err := v.Detach(ctx, first.call, first.id); err != nil {
		t.Fatal(err)
	}
	if st, err := v.Stat(ctx, "a"); err != nil || st.Opens != 1 {
		t.Errorf("%d holders: %v", st.Opens, err)
	}
}

// Two calls have found the image, and the first closes it.
func TestImageIsClosedOnce(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", mib)
	closeAgain := v.LateClose(o.call)
	if err := errors.Join(v.Detach(ctx, o.call, o.id), closeAgain()); err != nil {
		t.Fatal(err)
	}
	v.attach(t, "a").write(t, pattern(4096, 1), 0)
	if err := closeAgain(); err != nil {
		t.Fatal(err)
	}
	if st, err := v.Stat(ctx, "a"); err != nil || st.Opens != 1 {
		t.Errorf("%d holders: %v", st.Opens, err)
	}
}
