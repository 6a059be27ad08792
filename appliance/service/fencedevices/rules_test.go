package fencedevices

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence/bmc"
)

const uuidA, uuidB = "00112233445566778899aabbccddee0a", "00112233445566778899aabbccddee0b"

func TestJudge(t *testing.T) {
	type nodes = map[string]bmc.UUID
	for _, c := range []struct {
		bmcStatus
		running nodes
		want    string // doubt|refusal
	}{
		{bmcStatus{"on", uuidA}, nodes{"n1": uuidA, "n2": uuidB}, "|<nil>"},
		{bmcStatus{"on", uuidB}, nodes{"n1": uuidA, "n2": uuidB}, "|the BMC belongs to node n2"},
		{bmcStatus{"on", uuidB}, nodes{"n2": uuidB}, "|the BMC belongs to node n2"},
		{bmcStatus{"off", uuidA}, nodes{"n1": uuidA}, "|the BMC reports that the power is off"},
		{bmcStatus{"on", uuidA}, nodes{"n1": uuidA, "n2": uuidA}, "node n2 has the same"},
		{bmcStatus{"on", ""}, nodes{"n1": "", "n2": ""}, "the BMC reports no"},
		{bmcStatus{"on", uuidA}, nodes{"n1": ""}, "the node reports no"},
		{bmcStatus{"off", uuidA}, nodes{"n2": uuidB}, "the node is down"},
	} {
		doubt, err := judge("n1", c.bmcStatus, c.running)
		if got := fmt.Sprintf("%s|%v", doubt, err); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestSameBMC(t *testing.T) {
	a := records.FenceDevice{Type: "ipmi", Address: "192.0.2.1:623", UUID: uuidA}
	for b, want := range map[[3]string]bool{
		{"ipmi", "192.0.2.1:623"}: true, {"redfish", "192.0.2.1:443"}: true, {"ipmi", "192.0.2.2:623", uuidA}: true,
		{"ipmi", "192.0.2.1:624"}: false, {"ipmi", "192.0.2.2:623", uuidB}: false,
	} {
		if sameBMC(a, records.FenceDevice{Type: b[0], Address: b[1], UUID: b[2]}) != want {
			t.Errorf("%v: not %v", b, want)
		}
	}
}

func TestCheckSameMachine(t *testing.T) {
	for name, c := range map[string]struct {
		device records.FenceDevice
		own    bmc.UUID
		fails  bool
	}{
		"forced while down, matches": {records.FenceDevice{UUID: uuidA}, uuidA, false},
		"forced while down, differs": {records.FenceDevice{UUID: uuidA}, uuidB, true},
		"accepted mismatch":          {records.FenceDevice{UUID: uuidA, NodeUUID: uuidB}, uuidB, false},
		"BMC without UUID, moved":    {records.FenceDevice{NodeUUID: uuidA}, uuidB, true},
		"node without UUID":          {records.FenceDevice{UUID: uuidA}, "", false},
		"nothing to compare":         {records.FenceDevice{}, uuidA, false},
		"disabled":                   {records.FenceDevice{UUID: uuidA, Disabled: true}, uuidA, true},
	} {
		if err := checkSameMachine(c.device, c.own); (err != nil) != c.fails {
			t.Errorf("%s: %v", name, err)
		}
	}
}
