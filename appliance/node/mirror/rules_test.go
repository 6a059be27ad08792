package mirror

import (
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// healthyFacts returns the facts of n1, the secondary of a mirror with two current copies.
func healthyFacts() *copyFacts {
	return &copyFacts{
		self: "n1", link: configuredLink{peer: "n2"},
		record: records.Mirror{Copies: []records.MirrorCopy{{Node: "n1"}, {Node: "n2"}}, Current: []string{"n1", "n2"}},
		state: drbd.State{
			Configured: true, Connection: drbd.Connected, Role: drbd.Secondary, PeerRole: drbd.Secondary,
			Disk: drbd.UpToDate, PeerDisk: drbd.UpToDate,
		},
	}
}

// factsEdit is one difference from healthyFacts.
type factsEdit func(*copyFacts)

func current(nodes ...string) factsEdit      { return func(f *copyFacts) { f.record.Current = nodes } }
func connection(c drbd.Connection) factsEdit { return func(f *copyFacts) { f.state.Connection = c } }
func ownDisk(d drbd.Disk) factsEdit          { return func(f *copyFacts) { f.state.Disk = d } }
func peerDisk(d drbd.Disk) factsEdit         { return func(f *copyFacts) { f.state.PeerDisk = d } }
func asPrimary(f *copyFacts)                 { f.state.Role = drbd.Primary }
func frozen(f *copyFacts)                    { f.state.Suspended = true }
func besidePrimary(f *copyFacts)             { f.state.PeerRole = drbd.Primary }
func unknownLink(f *copyFacts)               { f.link = configuredLink{} }
func forgotten(f *copyFacts)                 { f.record = f.record.WithCurrent(time.Time{}) }
func withoutCopy(f *copyFacts)               { f.record.Copies[0].Node = "n3" }

func factsWith(changes ...factsEdit) *copyFacts {
	f := healthyFacts()
	for _, apply := range changes {
		apply(f)
	}
	return f
}

// TestRules has the conditions that a second safeguard hides from the simulation.
func TestRules(t *testing.T) {
	alone := connection(drbd.StandAlone)
	for name, c := range map[string]struct {
		facts *copyFacts
		want  action
	}{
		"healthy":                 {factsWith(asPrimary), actionNone},
		"resynced peer":           {factsWith(asPrimary, current("n1")), actionRecord},
		"resync has not begun":    {factsWith(asPrimary, current("n1"), connection(drbd.WFBitMapS)), actionNone},
		"peer is not up to date":  {factsWith(asPrimary, current("n1"), peerDisk(drbd.Diskless)), actionNone},
		"peer's disk fails":       {factsWith(asPrimary, peerDisk(drbd.Diskless)), actionRecord},
		"stale primary":           {factsWith(asPrimary, current("n2"), alone, peerDisk(drbd.UnknownDisk)), actionNone},
		"frozen primary":          {factsWith(asPrimary, frozen, current("n1"), alone, peerDisk(drbd.UnknownDisk)), actionNone},
		"thawed primary":          {factsWith(asPrimary, current("n1"), alone, peerDisk(drbd.Outdated)), actionConnect},
		"no disk and no link":     {factsWith(asPrimary, ownDisk(drbd.Diskless), alone), actionNone},
		"only current disk fails": {factsWith(asPrimary, current("n1"), ownDisk(drbd.Diskless)), actionForget},
		"no disk after a restore": {factsWith(asPrimary, current(), ownDisk(drbd.Diskless)), actionDisconnect},
		"waiting for the peer":    {factsWith(current(), connection(drbd.WFConnection)), actionNone},
		"waiting with old secret": {factsWith(forgotten, connection(drbd.WFConnection)), actionConnect},
		"link with an old secret": {factsWith(forgotten, besidePrimary), actionNone},
		"source of a resync fails": {
			factsWith(asPrimary, current("n1"), ownDisk(drbd.Diskless), peerDisk(drbd.Inconsistent)), actionDisconnect,
		},
		"restored":                  {factsWith(current()), actionRecordBoth},
		"restored beside a primary": {factsWith(current(), besidePrimary), actionNone},
		"removed copy":              {factsWith(withoutCopy, alone), actionNone},
		"no disk":                   {factsWith(ownDisk(drbd.Diskless), alone), actionNone},
		"stale":                     {factsWith(current("n2"), alone), actionYield},
		"stale, but connected":      {factsWith(current("n2"), unknownLink), actionConnect},
	} {
		if got := chooseAction(c.facts); got != c.want {
			t.Errorf("wrong decision: %s: %q, want %q", name, got, c.want)
		}
	}
	if factsWith().mustCut() || !factsWith(unknownLink).mustCut() || !factsWith(besidePrimary).mustCut() {
		t.Error("wrong decision: a promotion must keep exactly the link to a known secondary")
	}
	if !wasCompared(factsWith().state) || wasCompared(factsWith(alone, peerDisk(drbd.Inconsistent)).state) {
		t.Error("wrong decision: only a connection compares the disks")
	}
}
