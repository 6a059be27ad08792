package replica

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/cluster/records"
)

func TestOtherMachine(t *testing.T) {
	was := records.ReplicaMachine{Firmware: "f", System: "s"}
	for is, want := range map[records.ReplicaMachine]bool{
		was: false, {}: false,
		{System: "s"}:                false, // the firmware's UUID cannot be read at this start
		{System: "t"}:                true,
		{Firmware: "f", System: "t"}: false,
		{Firmware: "g", System: "s"}: true,
	} {
		if otherMachine(was, is) != want || otherMachine(is, was) != want {
			t.Errorf("%+v is another machine: %v", is, !want)
		}
	}
}

func TestNamesOfHostsAreBounded(t *testing.T) {
	names := slices.Repeat([]string{"iqn.2026-01.test:" + strings.Repeat("<", 100)}, 1000)
	fitting, left := fitNames(names, maxHostBytes)
	encoded, err := json.Marshal(fitting)
	if err != nil || len(fitting) == 0 || left < 0 || len(encoded) > maxHostBytes+1 {
		t.Errorf("%d names take %d bytes, and leave %d: %v", len(fitting), len(encoded), left, err)
	}
}
