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
