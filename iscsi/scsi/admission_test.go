package scsi

import (
	"testing"
	"time"
)

func TestAdmission(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.nexus.initiator = "iqn.2026-01.test:Host,i,0x000000000001"
	report, read := cdb(opMaintenanceIn, actionReportTargetPortGroups, 0, 0, 0, 0, 0, 0, 1, 0), cdb10(0x28, 0, 0, 1)
	if err := b.unit.SetPortGroups([]PortGroup{{ID: 1, Ports: []uint16{1}}, {ID: 2, Ports: []uint16{2}}}); err != nil {
		t.Fatal(err)
	}
	b.unit.SetAdvisory(true)
	later := b.nexus.started.Add(time.Second)
	for _, step := range []struct {
		admission *Admission
		want      AccessState
	}{
		{&Admission{Before: later, Except: []string{"iqn.2026-01.test:host2"}}, ActiveOptimized},
		{&Admission{Before: later, Except: []string{"iqn.2026-01.test:host"}}, Unavailable},
		{&Admission{Before: b.nexus.started}, Unavailable},
		{nil, ActiveOptimized},
	} {
		b.unit.SetAdmission(step.admission)
		b.bad(cdb(0x00), nil, 0, unitAttention, 0x2A06)
		c := b.good(report, nil, 256)
		if AccessState(c.Data[4]) != step.want || AccessState(c.Data[16]) != ActiveOptimized {
			t.Errorf("%+v: % X", step.admission, c.Data[:c.Count])
		}
		if step.want == Unavailable {
			b.bad(read, nil, 512, notReady, 0x040C)
		} else {
			b.good(read, nil, 512)
		}
		if b.unit.acceptsIO(b.nexus) != (step.want != Unavailable) {
			t.Errorf("%+v: a copy is judged differently", step.admission)
		}
	}
}
