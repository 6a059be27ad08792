package coordinator_test

import (
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func (v *volume) usersOf(t *testing.T, r layout.Range) (uses []coordinator.Use) {
	t.Helper()
	must(t, v.Parts().Maintenance.VisitUsers(ctx, layout.Ranges{r}, func(u coordinator.Use) { uses = append(uses, u) }))
	return uses
}

// blockOf returns the range of the device that has 4 KiB of a file.
func (v *volume) blockOf(t *testing.T, path string, offset int64) layout.Range {
	t.Helper()
	f := v.openFile(t, path)
	defer f.Close()
	extents, err := filesystem.Extents(f, layout.Range{Off: offset, Len: 4096})
	must(t, err)
	return layout.Range{Off: extents[0].DevOff + offset - extents[0].FileOff, Len: 4096}
}

func TestUsersOfTheDevice(t *testing.T) {
	for _, fs := range []filesystem.Type{filesystem.XFS, filesystem.Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			v := scratch(t, fs)
			v.image(t, "vms/web", 4*mib).write(t, pattern(mib, 1), 2*mib)
			must(t, v.Create(ctx, v.meta(), "thick", protocol.CreateOptions{Size: 100 * mib, Thick: true}))

			block := v.blockOf(t, "vms/web", 2*mib+8192)
			want := []coordinator.Use{{User: coordinator.User{Image: "vms/web"}, Device: block, Offset: 2*mib + 8192}}
			if got := v.usersOf(t, block); !slices.Equal(got, want) {
				t.Errorf("a written block: %+v, want %+v", got, want)
			}
			if got := v.usersOf(t, v.blockOf(t, "thick", mib)); len(got) > 0 {
				t.Errorf("a preallocated block: %+v", got)
			}
			superblock := layout.Range{Len: 4096}
			if got := v.usersOf(t, superblock); !slices.Equal(got, []coordinator.Use{{Device: superblock}}) {
				t.Errorf("the superblock: %+v", got)
			}
			var inUse int64
			for at := int64(0); at < 420*mib; at += 7 * mib { // the ranges begin within free extents, and beyond the end
				for _, u := range v.usersOf(t, layout.Range{Off: at, Len: 7 * mib}) {
					inUse += u.Device.Len
				}
			}
			if inUse < 65*mib || inUse > 100*mib {
				t.Errorf("%d MiB are in use, with a log of 64 MiB and 1 MiB of data", inUse/mib)
			}
		})
	}
}

func TestSharedBlockHasSeveralUsers(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	v.image(t, "web", mib).write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "monday", "web")
	block := v.blockOf(t, "web", 4096)
	want := []coordinator.Use{
		{User: coordinator.User{Image: "web"}, Device: block, Offset: 4096},
		{User: coordinator.User{Image: "web", Snapshot: "monday"}, Device: block, Offset: 4096},
	}
	if got := v.usersOf(t, block); !slices.Equal(got, want) {
		t.Errorf("%+v, want %+v", got, want)
	}
}
