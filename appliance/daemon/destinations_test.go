package daemon

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/internal/limittest"
)

// unusableShare returns a destination whose test fails at once, because the node has no machine agent.
func unusableShare(t *testing.T) api.DestinationSpec {
	server := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	settings := api.DestinationSettings{Type: api.DestinationNFS, Server: server.Listener.Addr().String(), Share: "/b"}
	return api.DestinationSpec{Name: "nas", Force: true, Unencrypted: true, DestinationSettings: settings}
}

func TestLimitOfDestinations(t *testing.T) {
	b, r := newLimitNode(t), unusableShare(t)
	limittest.Fill(t, records.MaxDestinations, "at most 32", func(i int) error {
		r.Name = fmt.Sprint("d", i)
		return errorOf(b.client.AddBackupDestination(t.Context(), r))
	})
}

// A browser can neither reach a local address, nor divert the copies of the database.
func TestConsoleDestinations(t *testing.T) {
	b, ctx, r := newTestNode(t), t.Context(), unusableShare(t)
	b.config.Web.Address = "127.0.0.1:0"
	b.start()
	admin := b.signInAs(api.WebAdmin)
	add := func(pattern, name string, remoteOnly bool) {
		t.Helper()
		admin.want(pattern, "POST /backup-destinations", fmt.Sprintf(
			`{"name":%q,"type":"nfs","server":%q,"share":"/b","force":true,"replace":true,"remoteOnly":%t,`+
				`"unencrypted":true}`,
			name, r.Server, remoteOnly))
	}
	add("403 .*without remoteOnly", "nas", false)
	add("400 .*loopback", "nas", true)

	must(t, errorOf(b.client.AddBackupDestination(ctx, r)))
	must(t, errorOf(b.client.CreateSchedule(ctx, api.ScheduleSpec{
		Name: "db", Task: api.TaskDatabase, When: "0 0 29 2 *", Keep: "2", To: "dest:nas", Encrypt: true, Force: true,
	})))
	add("403 .*receives the cluster's database", "nas", true)
	add("4.. .*not a valid name", " nas", true)
	add("4.. .*not a valid name", "dest:nas", true)
	admin.want("4.. .*in use by schedule db", "DELETE /backup-destinations/nas", "")
	admin.want("403", "GET /backup-points/listing?from=dest:nas&env_file="+t.TempDir(), "")
}

func TestDestinationKeepsItsPassphrase(t *testing.T) {
	const passphrase = "a long passphrase"
	b, ctx, r := newTestNode(t), t.Context(), unusableShare(t)
	b.start()
	add := func(given string) error {
		r.Passphrase = given
		return errorOf(b.client.AddBackupDestination(ctx, r))
	}
	r.Unencrypted = false
	apitest.WantRefusal(t, add(""), api.Refused, "--unencrypted")
	r.Unencrypted = true
	apitest.WantRefusal(t, add("short"), api.Invalid, "at least 12")
	apitest.WantRefusal(t, add(passphrase+" "), api.Invalid, "ends with a space")
	must(t, add(passphrase))
	must(t, add(passphrase))
	apitest.WantRefusal(t, add("another passphrase"), api.Exists)
	r.Replace = true
	apitest.WantRefusal(t, add("another passphrase"), api.Refused, "cannot be changed")
	r.Server = unusableShare(t).Server
	must(t, add(""))
	got, err := offlineDestinations(b.config.StateDir).Passphrase(ctx, r.Name)
	if err != nil || got.Text != passphrase || !got.FromRoot {
		t.Errorf("the node's copy has %+v, %v", got, err)
	}

	r.Name = "used"
	must(t, add(""))
	must(t, errorOf(b.client.CreateSchedule(ctx, api.ScheduleSpec{
		Name: "db", Task: api.TaskDatabase, When: "0 0 29 2 *", Keep: "2", To: "dest:used", Encrypt: true, Force: true,
	})))
	apitest.WantRefusal(t, add(passphrase), api.Refused, "schedule db")
}

func TestDatabaseNeedsPassphraseFromRoot(t *testing.T) {
	const refusal = "was set in the console"
	b, ctx, r := newTestNode(t), t.Context(), unusableShare(t)
	b.start()
	withPassphrase := r
	withPassphrase.Passphrase = "a long passphrase"
	withPassphrase.Replace = true
	must(t, errorOf(b.client.AddBackupDestination(ctx, withPassphrase)))
	// The console cannot add a server at a loopback address.
	asFromConsole := func(d records.Destination) (records.Destination, error) {
		d.RootPassphrase = false
		return d, nil
	}
	must(t, b.daemon.db.DestinationStore().Put(ctx, records.Destination{Name: r.Name}, asFromConsole))
	r.Replace = true
	must(t, errorOf(b.client.AddBackupDestination(ctx, r))) // does not confirm the passphrase

	spec := api.ScheduleSpec{
		Name: "db", Task: api.TaskDatabase, When: "0 0 29 2 *", Keep: "2", To: "dest:nas", Encrypt: true,
	}
	apitest.WantRefusal(t, errorOf(b.client.CreateSchedule(ctx, spec)), api.Refused, refusal)
	spec.Force = true
	must(t, errorOf(b.client.CreateSchedule(ctx, spec)))
	apitest.WantRefusal(t, errorOf(b.client.RunSchedule(ctx, "db")), api.Failed, refusal)

	must(t, errorOf(b.client.AddBackupDestination(ctx, withPassphrase)))
	if _, err := b.client.RunSchedule(ctx, "db"); strings.Contains(fmt.Sprint(err), refusal) {
		t.Errorf("after root has repeated the passphrase: %v", err)
	}
}
