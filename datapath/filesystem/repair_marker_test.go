package filesystem

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// A marker survives a crash, mounts and checks. It shows a repair, even of a sound volume, until it is set again.
func TestRepairMarker(t *testing.T) {
	const marker = "folder/marker"
	v := newScratchAgedVolume(t, 1<<20)
	wantRepaired := func(after string, want bool) {
		t.Helper()
		m := v.mount()
		if got, err := m.RepairedSince(marker); err != nil || got != want {
			t.Fatalf("after %s: repaired: %t, %v", after, got, err)
		}
		check(t, m.Unmount(t.Context(), false))
	}

	m := v.mount()
	if _, err := m.RepairedSince(marker); !errors.Is(err, unix.ENOENT) {
		t.Fatal("without a marker:", err)
	}
	check(t, errors.Join(m.SetRepairMarker(marker), m.SyncParent(marker), m.Shutdown(), m.Unmount(t.Context(), true)))
	wantRepaired("the replay of the log", false)

	found, err := Check(t.Context(), v.dev, func(string) {})
	if err != nil || found.Damaged {
		t.Fatalf("%+v, %v", found, err)
	}
	wantRepaired("a check", false)

	_, err = Repair(t.Context(), v.dev, false, func(string) {})
	check(t, err)
	wantRepaired("a repair", true)
	wantRepaired("a repair and a mount", true)

	m = v.mount()
	check(t, errors.Join(m.SetRepairMarker(marker), m.Unmount(t.Context(), false)))
	wantRepaired("setting it again", false)
}
