package fence

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/fence/bmc"
)

// singleDeviceStore returns the same device for each node.
type singleDeviceStore struct {
	StoredDevices
	device bmc.Device
}

func (s *singleDeviceStore) Device(context.Context, string) (*bmc.Device, error) {
	return &s.device, nil
}

func TestUnconfirmedIncarnationGetsNoProof(t *testing.T) {
	stored := &singleDeviceStore{device: bmc.Device{Type: api.FenceIPMI, Binding: bmc.Binding{Incarnation: 4}}}
	a := agentDriver{opts: AgentOptions{Stored: stored, Socket: filepath.Join(t.TempDir(), "absent")}}
	_, err := a.run(t.Context(), Victim{Node: Node{Name: "n2", Number: 2, Incarnation: 5}})
	if err == nil || !strings.Contains(err.Error(), "has not confirmed") {
		t.Errorf("the fencing was not refused: %v", err)
	}
}

func (*singleDeviceStore) Nodes() []string { return []string{"n2"} }

func (*singleDeviceStore) LastIncarnation(context.Context, string) (uint64, error) { return 5, nil }

func TestChecksNeedConfirmedDevice(t *testing.T) {
	stored := &singleDeviceStore{device: bmc.Device{Type: api.FenceIPMI, Binding: bmc.Binding{Incarnation: 5}}}
	o := AgentOptions{Stored: stored, Socket: filepath.Join(t.TempDir(), "absent")}
	if !o.HasConfirmedDevice(t.Context(), "n2") || o.HasConfirmedDevice(t.Context(), "n3") {
		t.Error("exactly n2 must have a confirmed device")
	}
	for want, binding := range map[string]bmc.Binding{
		"has not confirmed": {Incarnation: 4},
		"has moved":         {Incarnation: 5, Disabled: true},
	} {
		stored.device.Binding = binding
		if o.HasConfirmedDevice(t.Context(), "n2") {
			t.Errorf("%+v counts as confirmed", binding)
		}
		if got := o.Check(t.Context(), "n2").Failure; !strings.Contains(got, want) {
			t.Errorf("%+v: the test reports %q", binding, got)
		}
	}
}
