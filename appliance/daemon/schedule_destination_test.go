package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

func nightlyBackup(name, to string) api.ScheduleSpec {
	return api.ScheduleSpec{
		Name: name, Task: api.TaskBackup, Sources: []string{"Volume1"},
		When: "0 0 29 2 *", Zone: "UTC", Keep: "7", To: to,
	}
}

func TestScheduleTriesItsDestination(t *testing.T) {
	b, ctx, readOnly := newScheduleNode(t), t.Context(), t.TempDir()
	must(t, unix.Mount("none", readOnly, "tmpfs", unix.MS_RDONLY, ""))
	t.Cleanup(func() { must(t, unix.Unmount(readOnly, 0)) })
	good := t.TempDir()
	s, err := b.client.CreateSchedule(ctx, nightlyBackup("good", good))
	if err != nil || !strings.Contains(strings.Join(s.Warnings, ""), "state disk") {
		t.Fatalf("%+v, %v", s, err)
	}
	t.Setenv("PATH", good)
	for to, text := range map[string]string{
		good + "/typo": "no such file", readOnly: "read-only", "restic:": "restic is not installed",
	} {
		_, err = b.client.CreateSchedule(ctx, nightlyBackup("bad", to))
		apitest.WantRefusal(t, err, api.Refused, text, "on node "+b.config.Node.Name)
		_, err = b.client.ChangeSchedule(ctx, "good", api.ChangeSchedule{To: &to})
		apitest.WantRefusal(t, err, api.Refused, text)
	}
	if all, err := b.client.Schedules(ctx); err != nil || len(all) != 1 || all[0].To != good {
		t.Fatalf("%+v, %v", all, err)
	}
	s, err = b.client.ChangeSchedule(ctx, "good", api.ChangeSchedule{To: new(good + "/later"), Force: true})
	if err != nil || len(s.Warnings) != 1 {
		t.Fatalf("%+v, %v", s, err)
	}
	_, err = b.client.ChangeSchedule(ctx, "good", api.ChangeSchedule{Paused: new(true)})
	must(t, err)
}

func TestScheduleTestsItsDestinationWhenCopiesBeginToExpire(t *testing.T) {
	b, ctx, r := newScheduleNode(t), t.Context(), nightlyBackup("s", t.TempDir())
	must(t, unix.Mount("none", r.To, "tmpfs", 0, "size=12m")) // too small for the test's merge
	t.Cleanup(func() { must(t, unix.Unmount(r.To, 0)) })
	r.Keep = "all"
	must(t, errorOf(b.client.CreateSchedule(ctx, r)))
	_, err := b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{Keep: new("7")})
	apitest.WantRefusal(t, err, api.Refused, "as a merge does")
	must(t, errorOf(b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{Keep: new("7"), Force: true})))
	must(t, errorOf(b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{Keep: new("8")})))
}

func TestScheduleConsidersOtherNodes(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 3)
	ctx, one := t.Context(), c.all[0].client
	c.exportImage(t)
	shared, err := one.CreateSchedule(ctx, nightlyBackup("shared", t.TempDir()))
	if left, _ := os.ReadDir(shared.To); err != nil || len(shared.Warnings) != 0 || len(left) != 0 {
		t.Fatalf("a folder that all nodes see: %+v, %v; it has %v", shared, err, left)
	}
	must(t, one.DeleteSchedule(ctx, "shared"))
	bin := t.TempDir() // its rclone lacks the remote on n2, which it knows by its home
	script := "#!/bin/sh\ncase $HOME in " + c.all[1].config.StateDir + "*) echo no section >&2; exit 1; esac; echo []\n"
	must(t, os.WriteFile(filepath.Join(bin, "rclone"), []byte(script), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	r := nightlyBackup("n", "rclone:remote:")
	r.Node = "n3"
	_, err = one.CreateSchedule(ctx, r)
	apitest.WantRefusal(t, err, api.Refused, "would fail on node n3", "could not write a small file")
	r.Node, r.Keep = "", "all" // nothing is written for a destination that may be append-only
	_, err = one.CreateSchedule(ctx, r)
	apitest.WantRefusal(t, err, api.Refused, "would fail on node n2", "no section", "/etc/lunar/rclone.conf")
	r.Node = "n3"
	s, err := one.CreateSchedule(ctx, r)
	if err != nil || len(s.Warnings) != 0 {
		t.Fatalf("%+v, %v", s, err)
	}
	_, err = one.ChangeSchedule(ctx, "n", api.ChangeSchedule{Node: new("")})
	apitest.WantRefusal(t, err, api.Refused, "would fail on node n2")

	c.all[2].stop()
	eventually.True(t, "n3 is down", func() bool {
		n, err := one.Node(ctx, "n3")
		return err == nil && !n.Present
	})
	s, err = one.ChangeSchedule(ctx, "n", api.ChangeSchedule{To: &r.To, When: new("0 0 29 2 7"), Keep: new("2 weekly")})
	if err != nil || !strings.Contains(strings.Join(s.Warnings, ""), "not tested from node n3") {
		t.Fatalf("%+v, %v", s, err)
	}
}

// The hook of one image does not begin. Its copies stay, and the other gets new ones.
func TestScheduleSavesImagesBesideAFailedHook(t *testing.T) {
	b, ctx, to := newScheduleNode(t), t.Context(), t.TempDir()
	_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/db", Size: 1 << 20})
	must(t, err)
	b.addHourly(api.ScheduleSpec{Name: "s", Task: api.TaskSnapshot, Keep: "2"}, "Volume1")
	run := func(name string) error { _, err := b.runAsScheduled(name); return err }
	must(t, run("s"))
	must(t, run("s"))
	setHook := func() {
		_, err = b.client.SetHook(ctx, api.Hook{Image: "Volume1/db", Before: "echo it is busy; false"})
		must(t, err)
	}
	setHook()
	for range 2 {
		apitest.WantRefusal(t, run("s"), api.Failed, "left out db", "exit status 1", "schedule set s --no-hooks")
	}
	b.wantCopies("db@1 db@2 disk.img@3 disk.img@4")
	must(t, b.client.DeleteSchedule(ctx, "s"))

	must(t, b.client.ClearHook(ctx, "Volume1/db"))
	b.addHourly(api.ScheduleSpec{Name: "b", Task: api.TaskBackup, Keep: "2", To: to}, "Volume1")
	must(t, run("b"))
	must(t, run("b"))
	setHook()
	for range 3 {
		err := run("b")
		apitest.WantRefusal(t, err, api.Failed, "left out db, where a hook failed", "wrote", "schedule set b --no-hooks")
		if strings.Count(err.Error(), "exit status") != 1 || strings.Contains(err.Error(), "could not be copied") {
			t.Errorf("the failure is not told once: %v", err)
		}
	}
	points, err := b.client.BackupPoints(ctx, to, "", "")
	must(t, err)
	var copies []string
	for _, p := range points {
		for _, file := range p.Images {
			copies = append(copies, strings.TrimPrefix(file.Image, "Volume1/"))
		}
	}
	if got := strings.Join(copies, " "); got != "db db disk.img disk.img" {
		t.Fatal(got)
	}
}

func TestTrialJudgesPasswordBySavedDatabases(t *testing.T) {
	b, ctx, to, key := newScheduleNode(t), t.Context(), t.TempDir(), filepath.Join(t.TempDir(), "key")
	setPassword := func(value string) { must(t, os.WriteFile(key, []byte("LUNAR_BACKUP_PASSWORD="+value), 0o600)) }
	setPassword("'northgate-7712 # in the safe'")
	_, err := b.client.CreateSchedule(ctx, api.ScheduleSpec{Name: "d", Task: api.TaskDatabase, Keep: "2",
		When: "0 0 29 2 *", Zone: "UTC", To: to, EnvFile: key, Encrypt: true})
	must(t, err)
	_, err = b.client.RunSchedule(ctx, "d")
	must(t, err)

	setPassword("northgate-7712 # in the safe")
	s, err := b.client.ChangeSchedule(ctx, "d", api.ChangeSchedule{To: &to})
	if err != nil || !strings.Contains(strings.Join(s.Warnings, ""), "has a comment") {
		t.Errorf("%+v, %v", s, err)
	}
	_, err = b.client.ChangeSchedule(ctx, "d", api.ChangeSchedule{To: new(t.TempDir())})
	apitest.WantRefusal(t, err, api.Refused, "has a comment")
	setPassword("quite another password")
	_, err = b.client.ChangeSchedule(ctx, "d", api.ChangeSchedule{To: &to})
	apitest.WantRefusal(t, err, api.Refused, "the password does not decrypt")
}
