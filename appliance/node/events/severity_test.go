package events

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

func TestWordingHasNoSayInANewEvent(t *testing.T) {
	for want, e := range map[api.Severity]records.Event{
		api.SeverityInfo:    {Kind: "backup.run", Text: "the backup of image a has failed: b.img was written"},
		api.SeverityWarning: {Kind: "login.refused"},
		api.SeverityError:   {Kind: "backup.run", Severity: records.SeverityError},
	} {
		if new(Recorder).stamp(&e); ToAPI(e).Severity != want {
			t.Errorf("%+v, want %s", ToAPI(e), want)
		}
	}
}

func TestEventsOfEarlierReleases(t *testing.T) {
	const info, warning, failure = api.SeverityInfo, api.SeverityWarning, api.SeverityError
	for _, c := range []struct {
		kind, text         string
		severity           api.Severity
		schedule, unlisted string
	}{
		{"backup.run", "backup 1 of volume V to /b has failed: no space", failure, "", ""},
		{"backup.run", "backup 1 of volume V to /b has written point p; it lacks V/a", warning, "", ""},
		{"backup.restore", "image V/a was restored from a backup", info, "", ""},
		{"backup.restore", "the copy is damaged", failure, "", ""},
		{"volume.maintained", "maintenance of volume V has ended after 1s: damage was found", failure, "", ""},
		{"volume.maintained", "maintenance has ended after 1s: damage was found and repaired", warning, "", ""},
		{"volume.maintained", "maintenance of volume V has ended after 1s: no damage was found", info, "", ""},
		{"volume.state", "volume V is Redirected on node n1", warning, "", ""},
		{"image.create", "image V/a has failed: b was created", info, "", ""},
		{"schedule.failed", "schedule daily: no space", failure, "daily", ""},
		{"schedule.delete", "schedule daily was deleted", info, "daily", ""},
		{"login.refused", "iqn.i was refused; to allow access: lunarctl target allow iqn.t iqn.i", warning, "", "iqn.i"},
	} {
		e := ToAPI(records.Event{Kind: c.kind, Text: c.text})
		if e.Severity != c.severity || e.Schedule != c.schedule || e.Unlisted != c.unlisted {
			t.Errorf("%+v, want %+v", e, c)
		}
	}
}
