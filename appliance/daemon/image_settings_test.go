package daemon

import (
	"context"
	"errors"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/images"
)

// readOnlyRecords is a database that takes no more changes.
type readOnlyRecords struct{ images.VolumeRecords }

func (readOnlyRecords) UpdateVolume(context.Context, string, func(*records.Volume) error) (records.Volume, error) {
	return records.Volume{}, errors.New("no quorum")
}

func TestHookStaysWithItsImage(t *testing.T) {
	b, tree, v := newTree(t)
	ctx := t.Context()
	create := func(name, from string) {
		t.Helper()
		r := api.CreateImage{Image: "Volume1/" + name, From: from}
		if from == "" {
			r.Size = 1 << 20
		}
		_, err := b.client.CreateImage(ctx, r)
		must(t, err)
	}
	expect := func(name string, want bool) {
		t.Helper()
		_, err := b.client.Hook(ctx, "Volume1/"+name)
		if want {
			must(t, err)
		} else {
			apitest.WantRefusal(t, err, api.NotFound)
		}
	}
	create("a.img", "")
	withoutHook := v.Record()
	_, err := b.client.SetHook(ctx, api.Hook{Image: "Volume1/a.img", Before: "true"})
	must(t, err)

	create("clone.img", "Volume1/a.img")
	expect("clone.img", false)
	snapshot := api.CreateSnapshot{Images: []string{"Volume1/a.img"}, Name: "s", NoHooks: true}
	_, err = b.client.CreateSnapshot(ctx, snapshot)
	must(t, err)
	_, err = b.client.Revert(ctx, "Volume1/a.img@s", true)
	must(t, err)
	expect("a.img", true)
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@s", true))

	v.SetRecord(withoutHook) // as on a node that has not heard of the hook yet
	_, err = b.client.ChangeImage(ctx, "Volume1/a.img", api.ChangeImage{Name: "Volume1/between.img"})
	must(t, err)
	expect("a.img", false)
	must(t, tree.Rename(ctx, v.ID, "between.img", "b.img", false))
	expect("between.img", false)
	expect("b.img", true)

	failing := images.NewSettingsStore(readOnlyRecords{b.daemon.db}, b.daemon.parts.events)
	const reported = "hooks and QoS limits may still refer to the old name"
	failing.Renamed(ctx, images.Rename{Volume: v, From: "clone.img", To: "c.img", ByProgram: true})
	if strings.Contains(b.log.String(), reported) {
		t.Error("the log reports a hook of an image without one")
	}
	failing.Renamed(ctx, images.Rename{Volume: v, From: "b.img", To: "c.img", ByProgram: true})
	if !strings.Contains(b.log.String(), reported) {
		t.Error("the log does not report the hook")
	}

	must(t, b.client.OfflineVolume(ctx, "Volume1", true))
	expect("b.img", true)
	_, err = b.client.OnlineVolume(ctx, "Volume1")
	must(t, err)

	must(t, b.client.DeleteImage(ctx, "Volume1/b.img", true))
	create("b.img", "")
	expect("b.img", false)
}
