package daemon

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/server/servertest"
	"lunar/appliance/control/tokens"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
)

// whoMayCall states, apart from the server's table, which of the test's tokens may call each route.
// Paths lack /v1/, and * is a parameter.
var whoMayCall = map[string]string{
	"volume-viewer volume-operator volume-admin viewer operator admin": `
		GET version, GET openapi.json, GET reasons, GET endpoint, GET token, GET cluster, GET nodes, GET networks,
		GET volumes, GET volumes/*, GET volumes/*/follow, GET volumes/*/attachments, GET images, GET images/*/*,
		GET images/*/*/attachment, GET images/*/*/snapshots, GET snapshots, GET snapshots/*/diff, GET backups,
		GET targets, GET sessions, GET jobs, GET jobs/*, GET log, GET volumes/*/space, GET limits, GET limits/*,
		GET moves, GET moves/*, GET forwards, GET replica-places, GET recovered-images`,
	"volume-operator volume-admin operator admin": `
		POST images, PATCH images/*/*, DELETE images/*/*, POST images/*/*/attachment, DELETE images/*/*/attachment,
		POST moves, DELETE moves/*, POST volumes/*/recover,
		POST snapshots, DELETE snapshots/*/*, POST snapshots/*/*/revert, DELETE jobs/*,
		POST transfers, GET transfers/*/nbd, POST transfers/*/finish, DELETE transfers/*, PUT uploads/*/*, GET downloads/*/*,
		POST targets, DELETE targets/*, POST targets/*/luns, DELETE targets/*/luns/*,
		PUT targets/*/allow/*, PUT targets/*/nodes, DELETE targets/*/allow/*, PUT limits/*, DELETE limits/*`,
	"viewer operator admin": `GET status, GET history, GET top, GET nodes/*, GET heartbeats, GET schedules, GET schedules/*,
		GET nodes/*/machine, GET cluster/update,
		GET nodes/*/network,
		GET history/io, GET history/capacity, GET alerts/silences,
		GET nodes/*/san, GET fence-devices, GET connection-guides,
		GET waiting-schedules,
		GET backup-ages, GET volumes/*/snapshot-space, GET sites, GET sites/*, GET replicas, GET replicas/*, GET hosts`,
	"operator admin": `GET trace/io, POST backups, DELETE backups/*, POST volumes/*/snapshot-space,
		POST replicas/*/test, DELETE replicas/*/test, PUT replicas/*/points/*/pin,
		POST sessions/end, POST targets/*/restrict,
		POST hosts, PATCH hosts/*, DELETE hosts/*, POST hosts/*/disks,
		POST host-groups, PATCH host-groups/*, DELETE host-groups/*, POST host-groups/*/disks`,
	"admin": `
		GET disks, POST volumes, DELETE volumes/*, POST volumes/*/rename, POST volumes/*/redirect, POST volumes/*/move,
		POST nodes/*/san/rescan, POST nodes/*/fence-device/test,
		POST volumes/*/grow, POST volumes/*/repair, POST volumes/*/online, POST volumes/*/offline,
		POST cluster/validate, POST cluster/shutdown, POST nodes/*/drain, POST nodes/*/resume, PATCH networks/*,
		POST nodes/*/reboot, PUT cluster/update, POST cluster/update/cancel, POST cluster/update/resume, GET support-bundle,
		GET web/setup, PUT nodes/*/name,
		PUT nodes/*/network, PUT nodes/*/network/changes/*, DELETE nodes/*/network/changes/*,
		GET settings, GET web, GET web/users, DELETE web/users/*, GET tokens, DELETE tokens/*, GET audit,
		POST schedules, PATCH schedules/*, DELETE schedules/*, POST schedules/*/run, PUT volumes/*/auto-grow,
		PUT volumes/*/allocation-unit, POST volumes/*/drain, DELETE volumes/*/drain, DELETE forwards/*/*,
		PUT volumes/*/snapshot-format, POST volumes/*/convert-snapshots, PUT volumes/*/auto-defragment,
		GET nodes/*/disks, POST volumes/*/mirror/copies, DELETE volumes/*/mirror/copies/*, POST volumes/*/mirror/use,
		POST volumes/*/mirror/verify, PUT volumes/*/mirror/limit,
		POST volumes/*/mirror/replacement, DELETE volumes/*/mirror/replacement,
		PATCH volumes/*, GET volumes/*/settings, PUT volumes/*/fencing, PATCH sites/*, DELETE sites/*,
		POST replicas, PATCH replicas/*, DELETE replicas/*, POST replicas/*/failover,
		POST replicas/*/release, POST replicas/*/seed,
		DELETE hosts/*/lost-paths, DELETE nodes/*/lost-paths,
		PUT alerts/silences, DELETE alerts/silences,
		GET alerts/channels, DELETE alerts/channels/*, POST alerts/channels/*/test,
		GET backup-destinations, DELETE backup-destinations/*, POST backup-destinations/*/test,
		GET backup-points, POST backup-points, POST backup-points/restore, POST backup-points/restore-in-place,
		POST backup-points/pin, POST backup-mappings, GET backup-mappings, DELETE backup-mappings/*,
		POST backup-points/verify, GET backup-points/listing, GET backup-folders`,
	"": `
		POST backup-destinations, POST backup-destinations/*/purge,
		POST backup-points/restore-volume, GET volumes/*/waiting, POST volumes/*/approve, POST volumes/*/replace,
		GET images/*/*/hook, PUT images/*/*/hook, DELETE images/*/*/hook, PUT targets/*/chap,
		PUT hosts/*/chap, PUT host-groups/*/chap,
		PUT web/setup, GET web/one-time-password, POST web/one-time-password, PUT endpoint,
		PUT nodes/*/san/connections/*, DELETE nodes/*/san/connections/*,
		PUT nodes/*/fence-device, DELETE nodes/*/fence-device,
		POST cluster/init, POST cluster/join, POST cluster/leave, POST cluster/token, GET cluster/save, DELETE nodes/*,
		POST nodes/*/fence, POST nodes/*/fence/test, POST images/*/*/hook/test,
		DELETE web/users/*/totp, DELETE replicas/*/points/*, DELETE replicas/*/points/*/pin,
		POST replicas/*/run, POST replicas/*/verify,
		PUT web, POST web/users, PUT web/users/*/password, POST tokens, PUT alerts/channels/*, POST backup-points/delete,
		POST backup-points/prune, POST backup-points/unpin, POST sites, POST site-tokens`,
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

// expectedCallers returns whoMayCall by the patterns of all routes. The two must match.
func expectedCallers(t *testing.T) map[string][]string {
	stated, out := map[string][]string{}, map[string][]string{}
	for callers, routes := range whoMayCall {
		for route := range strings.SplitSeq(routes, ",") {
			stated[strings.Join(strings.Fields(route), " /v1/")] = strings.Fields(callers)
		}
	}
	for _, route := range servertest.Routes(t) {
		pattern := route.Pattern
		short := pathParameter.ReplaceAllString(pattern, "*")
		if _, ok := stated[short]; !ok || route.Access().Role == "" {
			t.Errorf("%s needs a role in its row, and a place in whoMayCall", pattern)
		}
		out[pattern] = stated[short]
		delete(stated, short)
	}
	if len(stated) > 0 {
		t.Errorf("no such routes: %v", stated)
	}
	return out
}

func TestEveryRouteHasARole(t *testing.T) { expectedCallers(t) }

// tryRoute calls a route for objects that do not exist, and returns the status and the body; of an
// endless stream the first line.
func (c *remoteCaller) tryRoute(pattern, volume string) (int, string) {
	call := pathParameter.ReplaceAllString(strings.ReplaceAll(pattern, "{volume}", volume), "7")
	resp := c.open(call+"?window=100ms&interval=invalid", "{}")
	defer resp.Body.Close()
	body := bufio.NewReader(resp.Body)
	text, _ := body.ReadString('\n')
	if !strings.HasSuffix(pattern, "/follow") {
		rest, _ := io.ReadAll(body)
		text += string(rest)
	}
	return resp.StatusCode, text
}

const (
	hiddenTarget = "iqn.2026-01.example:hidden"
	mixedTarget  = "iqn.2026-01.example:mixed"
	ownTarget    = "iqn.2026-01.example:own"
)

// addTwoVolumes makes the volumes Own and Hidden, each with an image, a snapshot and a LUN in
// mixedTarget. Hidden also has a target with a session.
func (b *testNode) addTwoVolumes() {
	t, ctx := b.t, b.t.Context()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	ok(b.client.CreateTargetFor(ctx, mixedTarget, api.AllInitiators))
	ok(b.client.CreateTargetFor(ctx, hiddenTarget, api.AllInitiators))
	limit := api.SetImageLimit{IOLimit: api.IOLimit{IOPS: api.MaxLimitIOPS}}
	for i, name := range []string{"Own", "Hidden"} {
		ok(b.client.AddVolume(ctx, api.AddVolume{Device: b.config.Storage.Devices[i], Name: name, Format: "xfs"}))
		ok(b.client.CreateImage(ctx, api.CreateImage{Image: name + "/a", Size: 1 << 30}))
		ok(b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{name + "/a"}, Name: "s"}))
		ok(b.client.SetImageLimit(ctx, name+"/folder/", limit))
		ok(b.client.Map(ctx, mixedTarget, api.Map{Image: name + "/a"}))
	}
	ok(b.client.Map(ctx, hiddenTarget, api.Map{Image: "Hidden/a", Share: true}))
	session, err := load.Login(ctx, b.portal(), hiddenTarget, iqn, 1, minWait)
	must(t, err)
	t.Cleanup(session.Close)
}

func TestRoles(t *testing.T) {
	b := newRemoteNode(t)
	b.config.Storage.Devices = []string{b.disk(), b.disk()}
	b.start()
	b.addTwoVolumes()
	callers := map[string]*remoteCaller{}
	for _, role := range api.TokenRoles() {
		callers[role] = b.newCaller(api.CreateAPIToken{Name: role, Role: role})
		callers["volume-"+role] = b.newCaller(api.CreateAPIToken{Name: "volume-" + role, Role: role, Volumes: []string{"Own"}})
	}
	c := callers["volume-operator"]
	_, err := b.client.Transfer(t.Context(), api.Transfer{Image: "Hidden/a", Export: true}, func(ctx context.Context, p api.TransferPoint) error {
		callers["operator"].want("200", "POST /v1/backups", `{"volume":"Hidden"}`)
		for _, list := range strings.Fields("sessions volumes images snapshots targets jobs backups log limits") {
			callers["viewer"].want("200 .*[Hh]idden", "GET /v1/"+list, "")
		}
		checkAllRoutes(t, callers)
		checkForeignWork(c, callers["viewer"], p.ID)
		return b.client.EndBackup(ctx, "Hidden")
	})
	must(t, err)
	callers["admin"].want("403", "POST /v1/backups", `{"volume":"Own","listen":"127.0.0.1:0"}`)
	callers["operator"].want("403", "POST /v1/backups", `{"volume":"Own","redirect":true}`)
	callers["admin"].want("403", "POST /v1/schedules", `{"to":"backups"}`)
	callers["admin"].want("403", "PATCH /v1/schedules/s", `{"envFile":"env"}`)
	checkDestinations(b, callers["admin"])
	checkBodiesAndPaths(c)
	checkTargets(b, c, callers["volume-admin"])

	must(t, b.client.RenameVolume(t.Context(), "Own", "Moved"))
	must(t, b.client.RenameVolume(t.Context(), "Hidden", "Own"))
	must(t, b.client.RenameVolume(t.Context(), "Moved", "Hidden"))
	c.want("403", "GET /v1/images/Own/a", "")
	if log := c.want("200 .*Own/a", "GET /v1/log", ""); strings.Contains(log, "Hidden/a") {
		t.Errorf("the events of the volume that had the name:\n%s", log)
	}
	stalledDownload(b, c, "Hidden/a")
}

func checkAllRoutes(t *testing.T, callers map[string]*remoteCaller) {
	routes := expectedCallers(t)
	t.Logf("%d routes, %d tokens", len(routes), len(callers))
	for pattern, allowed := range routes {
		for name, c := range callers {
			volume := "None"
			if c.token.Limited() {
				volume = "Own"
			}
			status, text := c.tryRoute(pattern, volume)
			if (status != http.StatusForbidden) != slices.Contains(allowed, name) ||
				status == http.StatusUnauthorized || status == http.StatusTooManyRequests {
				t.Errorf("%s: %s: %d %.200s", name, pattern, status, text)
			}
			if !c.token.Limited() {
				continue
			}
			if strings.Contains(text, "Hidden") || strings.Contains(text, hiddenTarget) {
				t.Errorf("%s: %s shows another volume: %.2000s", name, pattern, text)
			}
			if strings.Contains(pattern, "{volume}") {
				if status, text := c.tryRoute(pattern, "Hidden"); status != http.StatusForbidden {
					t.Errorf("%s: %s for another volume: %d %.200s", name, pattern, status, text)
				}
			}
		}
	}
}

func checkForeignWork(c, viewer *remoteCaller, transfer string) {
	for _, call := range []string{"GET /v1/transfers/%s/nbd", "POST /v1/transfers/%s/finish", "DELETE /v1/transfers/%s"} {
		c.want("403", fmt.Sprintf(call, transfer), "")
	}
	var jobs []api.Job
	must(c.t, json.Unmarshal([]byte(viewer.want("200", "GET /v1/jobs", "")), &jobs))
	c.want("404", "GET /v1/jobs/"+jobs[0].ID, "")
	c.want("404", "DELETE /v1/jobs/"+jobs[0].ID, "")
	c.want(`200 \[\]`, "GET /v1/jobs?all=true", "")
	c.want(`200 \[{"name":"Own"`, "GET /v1/volumes?limit=1", "")
}

// checkDestinations lets a token back up and restore only where a schedule does.
func checkDestinations(b *testNode, admin *remoteCaller) {
	folder := b.t.TempDir()
	run := func(more string) string { return `{"volume":"Own","to":"` + folder + `"` + more + "}" }
	restore := `{"image":"Own/a","as":"Own/restored","from":"` + folder + `"}`
	admin.want("403", "POST /v1/backup-points", run(""))
	admin.want("403", "GET /v1/backup-points?from="+folder, "")
	admin.want("403", "GET /v1/backup-points/listing?from="+folder, "")
	admin.want("403", "POST /v1/backup-points/restore", restore)
	admin.want("403", "POST /v1/backup-points/restore-in-place", restore)
	verify := `{"from":"` + folder + `"}`
	admin.want("403", "POST /v1/backup-points/verify", verify)
	_, err := b.client.CreateSchedule(b.t.Context(),
		api.ScheduleSpec{Name: "look", Task: api.TaskVerify, Sources: []string{"Own"}, When: "0 0 29 2 *", To: folder})
	must(b.t, err)
	admin.want("404", "POST /v1/backup-points/verify", verify)
	admin.want("403", "POST /v1/backup-points", run(""))
	admin.want("403", "PATCH /v1/schedules/look", `{"node":""}`)
	_, err = b.client.CreateSchedule(b.t.Context(),
		api.ScheduleSpec{Name: "leap", Task: api.TaskBackup, Sources: []string{"Own"}, When: "0 0 29 2 *", Keep: "all", To: folder})
	must(b.t, err)
	for _, more := range []string{`,"env_file":"/env"`, `,"keep":"1 last"`, `,"series":"leap"`, `,"take_over":true`,
		`,"TO":"` + folder + `/below"`} {
		admin.want("403", "POST /v1/backup-points", run(more))
	}
	admin.want("403", "GET /v1/backup-points?env_file=/env&from="+folder, "")
	_, err = b.client.CreateSchedule(b.t.Context(), api.ScheduleSpec{Name: "secret", Task: api.TaskBackup, Force: true,
		Sources: []string{"Hidden"}, When: "0 0 29 2 *", Keep: "all", To: folder, EnvFile: "/other", Encrypt: true,
		Compress: true})
	must(b.t, err)
	admin.want("403 .*format that differs", "POST /v1/backup-points", run(`,"env_file":"/other"`))
	admin.want("403 .*format that differs", "POST /v1/backup-points", run(`,"encrypt":true`))
	admin.want("403 .*format that differs", "POST /v1/backup-points", run(`,"compress":true`))
	admin.want("200", "POST /v1/backup-points", run(""))
	admin.want("200 .*Own/a", "GET /v1/backup-points?from="+folder, "")
	admin.want("200 .*restored", "POST /v1/backup-points/restore", restore)
	admin.want("403", "POST /v1/backup-points/delete", `{"image":"Own/a","force":true,"from":"`+folder+`"}`)
}

func checkBodiesAndPaths(c *remoteCaller) {
	c.want("200", "POST /v1/images", `{"image":"Own/b","from":"Own/a@s"}`)
	for _, request := range [][2]string{
		{"POST /v1/images", `{"image":"Hidden/c","size":512}`},
		{"POST /v1/images", `{"image":"Own/c","IMAGE":"Hidden/c","size":512}`},
		{"POST /v1/images", `{"image":"Own/c","from":"Hidden/a@s"}`},
		{"PATCH /v1/images/Own/b", `{"name":"Hidden/b"}`},
		{"POST /v1/snapshots", `{"images":["Own/a","Hidden/a"]}`},
		{"POST /v1/moves", `{"image":"Own/a","to":"Hidden"}`}, {"POST /v1/moves", `{"image":"Hidden/a","to":"Own/"}`},
		{"POST /v1/transfers", `{"image":"Hidden/a","export":true}`},
		{"GET /v1/images?volume=Hidden"}, {"GET /v1/snapshots?volume=Own&volume=Hidden"}, {"GET /v1/log?volume=Hidden"},
		{"GET /v1/images/Own/../Hidden/a"}, {"GET /v1/downloads/Own%2F..%2FHidden/a"},
	} {
		c.want("403", request[0], request[1])
	}
	for _, path := range []string{"../Hidden/a", "x/../../a", "/a", "../a@s", "a@../.."} {
		escaped := strings.ReplaceAll(path, "/", "%2F")
		for _, call := range []string{
			"GET /v1/images/Own/%s", "DELETE /v1/images/Own/%s", "GET /v1/downloads/Own/%s",
			"DELETE /v1/snapshots/Own/s?path=%s", "DELETE /v1/snapshots/Own/%s", "GET /v1/snapshots/Own/diff?from=s&to=s&path=%s",
			"GET /v1/snapshots/Own/diff?from=s&path=a&to=%s",
		} {
			c.want("40[04]", fmt.Sprintf(call, escaped), "")
		}
		c.want("400", "PUT /v1/uploads/Own/"+escaped+"?size=1", "x")
		c.want("400", "POST /v1/images", `{"size":512,"image":"Own/`+path+`"}`)
		c.want("40[04]", "POST /v1/images", `{"image":"Own/c","from":"Own/`+path+`"}`)
		c.want("400", "PATCH /v1/images/Own/b", `{"name":"Own/`+path+`"}`)
		c.want("40[04]", "POST /v1/snapshots/Own/s/revert", `{"force":true,"path":"`+path+`"}`)
	}
}

func checkTargets(b *testNode, c, other *remoteCaller) {
	t, ctx := b.t, b.t.Context()
	const own = " /v1/targets/" + ownTarget
	c.want("200", "POST /v1/targets", `{"name":"`+strings.ToUpper(ownTarget)+`"}`)
	c.want("200 .*"+ownTarget, "GET /v1/targets", "")
	other.want("403", "DELETE"+own, "")
	c.want("409", "POST /v1/targets", `{"name":"`+hiddenTarget+`"}`)
	for _, target := range []string{hiddenTarget, strings.ToUpper(hiddenTarget), mixedTarget} {
		c.want("403", "DELETE /v1/targets/"+target+"?force=true", "")
		c.want("403", "PUT /v1/targets/"+target+"/nodes", "{}")
		c.want("403", "PUT /v1/targets/"+target+"/allow/all", "")
		c.want("403", "DELETE /v1/targets/"+target+"/allow/"+iqn, "")
		c.want("403", "POST /v1/targets/"+target+"/luns", `{"image":"Own/b"}`)
	}
	c.want("403", "DELETE /v1/targets/"+mixedTarget+"/luns/1", "")
	c.want("204", "DELETE /v1/targets/"+mixedTarget+"/luns/0", "")
	c.want("403", "POST"+own+"/luns", `{"image":"Hidden/a"}`)
	c.want("403", "POST"+own+"/luns", `{"image":"Own/b","naa":"3000000000000001"}`)
	c.want("200", "POST"+own+"/luns", `{"image":"Own/b"}`)

	old := *c
	*c = *b.newCaller(api.CreateAPIToken{Name: c.token.Name, Role: c.token.Role, Volumes: c.token.Volumes, Replace: true})
	old.want("401", "GET /v1/version", "")
	c.want("204", "PUT"+own+"/allow/"+iqn, "")

	// A foreign LUN arrives between the check of a call and its change.
	call, err := b.daemon.parts.tokens.Authenticate(ctx, c.token.Secret, "", nil)
	must(t, err)
	call, err = b.daemon.parts.tokens.GuardTarget(call, ownTarget, func(v tokens.TargetView) error {
		if len(v.Foreign) > 0 {
			return api.Errorf(api.Forbidden, "foreign")
		}
		return nil
	})
	must(t, err)
	_, err = b.client.Map(ctx, ownTarget, api.Map{Image: "Hidden/a", Share: true})
	apitest.WantRefusal(t, err, api.Refused, "was created by token "+c.token.Name)
	b.awaitProblem("target-foreign-lun", false)
	hidden, err := b.daemon.parts.volumes.ByName("Hidden")
	must(t, err)
	_, err = b.daemon.db.Map(ctx, ownTarget, records.Disk{VolumeID: hidden.ID, Path: "a"}, 1) // as a node of 0.8 does
	must(t, err)
	eventually.True(t, "the foreign LUN", func() bool {
		all, err := b.client.Targets(ctx)
		hasBoth := func(o api.Target) bool { return o.Name == ownTarget && len(o.LUNs) == 2 }
		return err == nil && slices.ContainsFunc(all, hasBoth)
	})
	b.awaitProblem("target-foreign-lun", true)
	apitest.WantRefusal(t, b.daemon.parts.targets.Allow(call, ownTarget, "all", false), api.Forbidden)
	apitest.WantRefusal(t, b.daemon.parts.targets.Unmap(call, ownTarget, 1, "", true), api.Forbidden)
	apitest.WantRefusal(t, b.daemon.parts.targets.DeleteTarget(call, ownTarget, true), api.Forbidden)
	c.want("403", "PUT"+own+"/allow/all", "")

	// A node of an older release deletes the target and makes another of that name.
	_, err = b.daemon.db.KV.Etcd.Put(ctx, "/lunar/v1/target/"+ownTarget, `{"name":"`+ownTarget+`","created":"2026-01-01T00:00:00Z"}`)
	must(t, err)
	c.want("403", "DELETE"+own, "")
}
