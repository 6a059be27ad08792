package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// A browser approves only single schedules, and only those that it could create.
func TestConsoleApprovesSchedules(t *testing.T) {
	b, ctx, root := newTestNode(t), t.Context(), t.TempDir()
	nas := filepath.Join(root, "nas")
	must(t, os.Mkdir(nas, 0o700))
	b.config.Web.Address, b.config.Web.BackupRoot = "127.0.0.1:0", root
	disk := b.disk()
	b.config.Storage.Devices = []string{disk}
	b.start()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	ok(b.client.AddVolume(ctx, api.AddVolume{Device: disk, Name: "V", Format: "xfs"}))
	ok(b.client.CreateImage(ctx, api.CreateImage{Image: "V/plain", Size: 1 << 20}))
	ok(b.client.CreateImage(ctx, api.CreateImage{Image: "V/hooked", Size: 1 << 20}))
	v, err := b.daemon.parts.volumes.ByName("V")
	must(t, err)
	backup := func(name, path, to, node string) records.Schedule {
		return records.Schedule{ID: "carried-" + name, Name: name, Task: api.TaskBackup, Paths: []string{path},
			To: to, Node: node, When: "0 0 29 2 *", Zone: "UTC", Keep: "2"}
	}
	must(t, b.daemon.db.WaitingStore().Update(ctx, v.ID, func(w *records.WaitingSetup) error {
		w.Hooks = map[string]records.Hook{"hooked": {Before: "true"}}
		w.Schedules = []records.Schedule{backup("offered", "plain", nas, "gone"), backup("frozen", "hooked", nas, ""),
			backup("outside", "plain", t.TempDir(), ""), backup("untouched", "plain", nas, "")}
		return nil
	}))
	whole, err := b.client.WaitingSetup(ctx, "V")
	must(t, err)
	listed, err := b.client.WaitingSchedules(ctx)
	must(t, err)
	digests := map[string]string{}
	for _, s := range listed {
		digests[s.Name] = s.Digest
	}
	const approve = "POST /volumes/V/approve"
	request := func(name, more string) string {
		return fmt.Sprintf(`{"schedule":%q,"digest":%q%s}`, name, digests[name], more)
	}
	admin, viewer := b.signInAs(api.WebAdmin), b.signInAs(api.WebReadOnly)

	viewer.want(`200 .*"name":"offered".*"unknownNode":true`, "GET /waiting-schedules", "")
	viewer.want("403", approve, request("untouched", ""))
	admin.want("404", "GET /volumes/V/waiting", "")
	admin.want("403 .*as root", approve, fmt.Sprintf(`{"digest":%q}`, whole.Digest))
	admin.want("412 .*has changed", approve, fmt.Sprintf(`{"schedule":"untouched","digest":%q}`, whole.Digest))
	admin.want("412 .*has changed", approve, fmt.Sprintf(`{"schedule":"outside","digest":%q}`, digests["untouched"]))
	admin.want("403 .*as root", approve, request("outside", `,"force":true`))
	admin.want("204", approve, request("outside", `,"discard":true`))
	admin.want("412 .*no node", approve, request("offered", ""))
	admin.want("204", approve, request("offered", `,"node":"n1"`))
	admin.want("412 .*without a hook", approve, request("frozen", ""))
	admin.want("204", approve, request("frozen", `,"force":true`))
	admin.want("400 .*no other node", approve, request("untouched", `,"node":"n1"`))
	admin.want("200", "POST /schedules", leapSchedule("untouched", api.TaskSnapshot, "", ""))
	admin.want("412 .*a different schedule", approve, request("untouched", ""))
	must(t, b.client.DeleteSchedule(ctx, "untouched"))

	all, err := b.daemon.db.ScheduleStore().List(ctx)
	must(t, err)
	var names []string
	for i := range all {
		names = append(names, all[i].Name)
		if strings.HasPrefix(all[i].ID, "carried") {
			t.Errorf("schedule %s can expire its earlier copies", all[i].Name)
		}
	}
	if !slices.Equal(names, []string{"frozen", "offered"}) {
		t.Errorf("the schedules in effect are %v", names)
	}
	if h, err := b.daemon.parts.hooks.Hook(ctx, "V", "hooked"); api.CodeOf(err) != api.NotFound {
		t.Errorf("a browser has set a hook: %+v, %v", h, err)
	}
	left, err := b.client.WaitingSetup(ctx, "V")
	if err != nil || len(left.Hooks) != 1 || len(left.Schedules) != 1 || left.Schedules[0].Name != "untouched" {
		t.Errorf("still waiting: %+v, %v", left, err)
	}
}
