package export

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/limittest"
	"lunar/iscsi"
)

func emptyHostChange() *records.HostChange {
	return &records.HostChange{HostDirectory: &records.HostDirectory{Entries: map[string]*records.HostEntry{}}}
}

func TestLimitsOfHosts(t *testing.T) {
	x := emptyHostChange()
	name := func(i int) string { return fmt.Sprintf("%063d", i) }
	initiator := func(host, i int) []string { return []string{fmt.Sprintf("iqn.%0218d%d", host, i)} }
	limittest.Fill(t, maxHostEntries, "at most 256 hosts", func(i int) error {
		return createEntry(x, records.KindHost, name(i), initiator(i, 0), "")
	})
	for host, e := range x.All(records.KindHost) {
		sealed := make([]byte, maxCHAPLength+64)
		user := strings.Repeat("u", maxCHAPLength)
		e.CHAP = &records.CHAP{User: user, Sealed: sealed, MutualUser: user, MutualSealed: sealed}
		for i := 1; i < maxHostInitiators; i++ {
			e.Members = append(e.Members, initiator(host, i)...)
		}
	}
	if _, err := store.PutOp(store.HostsKey, x.HostDirectory); err != nil {
		t.Errorf("a full directory with the longest names: %v", err)
	}
	host := &records.HostEntry{Kind: records.KindHost}
	limittest.Fill(t, maxHostInitiators, "at most 8 initiators", func(i int) error {
		return changeMembers(x.HostDirectory, host, api.ChangeMembers{Add: initiator(maxHostEntries, i)})
	})
	group := &records.HostEntry{Kind: records.KindGroup}
	limittest.Fill(t, maxGroupHosts, "at most 128 hosts", func(i int) error {
		return changeMembers(x.HostDirectory, group, api.ChangeMembers{Add: []string{name(i)}})
	})
	if maxGroupHosts*maxHostInitiators > records.MaxAllow {
		t.Error("a full group does not fit a target's allow list")
	}
}

func FuzzHostEntry(f *testing.F) {
	f.Add("PVE_1.example", " InitiatorName=IQN.a\r")
	f.Add("<b>", "iqn.a")
	f.Add("a", "all")
	f.Fuzz(func(t *testing.T, name, initiator string) {
		x := emptyHostChange()
		if createEntry(x, records.KindHost, name, []string{initiator}, "") != nil {
			return
		}
		e := x.Find(records.KindHost, name)
		if iscsi.ValidName(e.Target) != nil || iscsi.ValidName(e.Members[0]) != nil {
			t.Errorf("accepted %#v", e)
		}
		if createEntry(x, records.KindHost, name+"2", []string{initiator}, "") == nil {
			t.Error("two hosts have one initiator")
		}
	})
}
