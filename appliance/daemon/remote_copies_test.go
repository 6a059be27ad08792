package daemon

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/limittest"
)

func TestTokenCannotDestroyCopies(t *testing.T) {
	b, ctx, to := newRemoteNode(t), t.Context(), t.TempDir()
	b.start()
	must(t, errorOf(b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Format: "xfs"})))
	b.createImages("a.img")
	snapshots, backups := nightlyBackup("s", ""), nightlyBackup("b", to)
	snapshots.Task, snapshots.Keep, backups.Keep = api.TaskSnapshot, "2", "1"
	for _, r := range []api.ScheduleSpec{snapshots, backups} {
		must(t, errorOf(b.client.CreateSchedule(ctx, r)))
		must(t, errorOf(b.runAsScheduled(r.Name)))
	}
	all, err := b.client.Snapshots(ctx, "Volume1")
	if err != nil || len(all) != 2 {
		t.Fatalf("want the schedule's snapshot and the backup's base: %+v, %v", all, err)
	}
	c := b.newCaller(api.CreateAPIToken{Name: "script", Role: api.TokenAdmin})
	for _, change := range []string{`{"keep":"1"}`, `{"when":"every 1m"}`, `{"zone":"Asia/Tokyo"}`} {
		c.want("403", "PATCH /v1/schedules/s", change)
		c.want("403", "PATCH /v1/schedules/b", change)
	}
	c.want("200", "PATCH /v1/schedules/s", `{"keep":"3","when":"`+snapshots.When+`"}`)
	c.want("403 .*holds data", "POST /v1/volumes", `{"device":"x","format":"xfs","force":true}`)
	c.want("403 .*another owner", "POST /v1/volumes", `{"device":"x","takeOver":true}`)
	c.want("403 .*holds data", "POST /v1/volumes/Volume1/mirror/copies", `{"force":true}`)
	c.want("403 .*holds data", "POST /v1/volumes/Volume1/mirror/replacement", `{"force":true}`)

	// Its own backups do not displace those of root's series.
	order := api.RunBackup{Volume: "Volume1", To: to, Keep: "2"}
	must(t, errorOf(b.client.RunBackup(ctx, order)))
	c.want("200", "POST /v1/backup-points", `{"volume":"Volume1","to":"`+to+`"}`, api.IdempotencyHeader, "key")
	if run, err := b.client.RunBackup(ctx, order); err != nil || len(run.Expired) > 0 {
		t.Errorf("%+v, %v", run, err)
	}

	all, err = b.client.Snapshots(ctx, "Volume1")
	must(t, err)
	c.want("204", "DELETE /v1/schedules/s", "")
	snapshots.Keep = "1"
	must(t, errorOf(c.CreateSchedule(ctx, snapshots)))
	must(t, errorOf(b.runAsScheduled("s")))
	c.want("400 .*reserved for schedules", "POST /v1/backups",
		`{"volume":"Volume1","snapshot":"s-20260101T000000Z-9-01234567"}`)
	c.want("200", "POST /v1/snapshots", `{"images":["Volume1/a.img"],"name":"own"}`)
	c.want("204", "DELETE /v1/snapshots/Volume1/own?force=true", "")
	for _, s := range all {
		deletion := "DELETE /v1/snapshots/Volume1/" + s.Name + "?force=true"
		c.want("403", deletion, "")
		c.want("403", deletion+"&path=a.img", "", api.IdempotencyHeader, s.Name)
		c.want("400 .*reserved", "POST /v1/snapshots", `{"images":["Volume1/a.img"],"name":"`+s.Name+`"}`)
		c.want("200", "POST /v1/snapshots/Volume1/"+s.Name+"/revert", `{"path":"a.img","force":true}`)
	}
	c.want("204", "DELETE /v1/images/Volume1/a.img?force=true", "")
	for _, s := range all { // root finds each, and may delete it
		must(t, b.client.DeleteSnapshot(ctx, s.FullName(), true))
	}
}

func TestTokenCannotDestroyReplicaPoints(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	b := newRemoteNode(t)
	b.config.Engine.Rings = 1
	b.config.Replication.Address = "127.0.1.1:3347"
	b.start()
	must(t, errorOf(b.client.AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})))
	b.exportTo(newSiteNode(t, 2))
	b.createReplica(pausedReplica())
	must(t, errorOf(b.client.ChangeReplica(t.Context(), "vm", api.ChangeReplica{Keep: new("3 last")})))
	c := b.newCaller(api.CreateAPIToken{Name: "script", Role: api.TokenAdmin})
	c.want("403 .*fewer points", "PATCH /v1/replicas/vm", `{"keep":"2 last"}`)
	c.want("200", "PATCH /v1/replicas/vm", `{"keep":"4 last"}`)
	c.want("200", "PATCH /v1/replicas/vm", `{"everyNs":86400000000000}`)
	c.want("403 .*shortening the interval", "PATCH /v1/replicas/vm", `{"everyNs":60000000000}`)
	c.want("403 .*as root", "POST /v1/replicas/vm/run", "")
	c.want("403 .*as root", "POST /v1/replicas/vm/verify", "")
	c.want("403 .*by force", "DELETE /v1/replicas/vm?force=1", "")
}

func TestRemovedDestinationKeepsItsPassphrase(t *testing.T) {
	b, ctx, r := newRemoteNode(t), t.Context(), unusableShare(t)
	b.start()
	c := b.newCaller(api.CreateAPIToken{Name: "script", Role: api.TokenAdmin})
	add := func(given, want string) {
		t.Helper()
		r.Passphrase = given
		r.Unencrypted = want == ""
		must(t, errorOf(b.client.AddBackupDestination(ctx, r)))
		got, err := offlineDestinations(b.config.StateDir).Passphrase(ctx, r.Name)
		if err != nil || got.Text != want {
			t.Fatalf("the passphrase is %q, %v; want %q", got.Text, err, want)
		}
	}
	const first = "a long passphrase"
	add(first, first)
	must(t, c.RemoveBackupDestination(ctx, r.Name))
	add("", first)
	must(t, c.RemoveBackupDestination(ctx, r.Name))
	add(strings.ToUpper(first), strings.ToUpper(first))
	apitest.WantRefusal(t, c.RemoveBackupDestination(ctx, r.Name), api.Refused, "destination purge nas")
	apitest.WantRefusal(t, c.PurgeBackupDestination(ctx, r.Name), api.Forbidden)
	apitest.WantRefusal(t, b.client.PurgeBackupDestination(ctx, "other"), api.NotFound, "kept for: nas")
	must(t, b.client.PurgeBackupDestination(ctx, r.Name))
	must(t, c.RemoveBackupDestination(ctx, r.Name))
	must(t, b.client.PurgeBackupDestination(ctx, r.Name))
	add("", "")
}

func TestLimitOfKeptPassphrases(t *testing.T) {
	b, r := newLimitNode(t), unusableShare(t)
	r.Passphrase, r.Unencrypted = "a long passphrase", false
	limittest.Fill(t, records.MaxDestinations, "at most 32 passphrases", func(i int) error {
		r.Name = fmt.Sprint("d", i)
		must(t, errorOf(b.client.AddBackupDestination(t.Context(), r)))
		return b.client.RemoveBackupDestination(t.Context(), r.Name)
	})
}
