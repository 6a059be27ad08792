package volumes

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/datapath/volume"
)

// Attachment.State would drop a reason of the data path that package api does not explain.
func TestEveryReasonIsACause(t *testing.T) {
	all := ^volume.Reason(0)
	got := api.StateReason{Causes: api.CausesNamed(all.Names()...)}
	const onlyInAPI = 2 // CauseMirror and CauseMirrorUnserved
	if got.ReasonText() != all.String() || len(got.Causes)+onlyInAPI != len(api.Causes()) {
		t.Errorf("the data path has %s, the API %v", all, api.Causes())
	}
}

func TestAMirrorHasNoLostPath(t *testing.T) {
	att := &Attachment{Mirror: &mirror.Keeper{}}
	for _, c := range []struct {
		state volume.State
		other volume.Reason
		want  string
	}{
		{volume.Redirected, volume.Backup, "Mirror,Backup"},
		{volume.Unavailable, 0, "MirrorUnserved"},
		{volume.Paused, volume.LeaseLost, "LeaseLost"},
	} {
		got := api.StateReason{Causes: api.CausesNamed(att.causeNames(c.state, volume.NoDiskConnectivity|c.other)...)}
		if got.ReasonText() != c.want {
			t.Errorf("%s: the causes are %s, want %s", c.state, got.ReasonText(), c.want)
		}
	}
}

func TestChangeOfDeviceIsNotReportedAsFencing(t *testing.T) {
	for _, c := range []struct {
		name   string
		mirror *mirror.Keeper
		fenced bool
		want   api.CauseName
	}{
		{"demotion of a mirror", &mirror.Keeper{}, false, api.CauseMirrorUnserved},
		{"new path", nil, false, api.CauseNoDiskConnectivity},
		{"new path of a fenced node", nil, true, api.CauseFenced},
	} {
		t.Run(c.name, func(t *testing.T) {
			att := &Attachment{IO: openScratchVolume(t), Mirror: c.mirror, lun: &lunCheck{}}
			if c.fenced {
				if err := att.IO.Suspend(t.Context(), volume.Fenced); err != nil {
					t.Fatal(err)
				}
			}
			var during api.StateReason
			v := NewTable().Add(records.Volume{Name: "V"})
			err := new(Attacher).WhileIdle(t.Context(), v, att, func() error {
				_, during = att.State()
				return nil
			})
			if err != nil || !during.HasCause(c.want) || during.HasCause(api.CauseFenced) != c.fenced {
				t.Errorf("the causes are %s, want %s; error: %v", during.ReasonText(), c.want, err)
			}
		})
	}
}
