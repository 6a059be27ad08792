package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// settingsCluster is an idle cluster with a volume, an old node and two new ones.
type settingsCluster struct {
	*mixedCluster
	old, recent, third *lab.ClusterNode
	volume             string
}

func newSettingsCluster(t *testing.T) *settingsCluster {
	m := openLab(t)
	m.serve(lab.ClusterConfig{FirstBin: m.releaseDir(Previous().Commit), Lease: "30s"})
	m.expectRelease(m.Nodes[0], Previous().Version)
	return &settingsCluster{m, m.Nodes[0], m.Nodes[1], m.Nodes[2], lab.ClusterVolume}
}

func (c *settingsCluster) must(err error) { c.t.Helper(); labtest.Check(c.t, err) }

func (c *settingsCluster) ok(_ any, err error) { c.t.Helper(); c.must(err) }

func (c *settingsCluster) image(path string) string { return c.volume + "/" + path }

// await waits until get returns want.
func (c *settingsCluster) await(what string, want any, get func() (any, error)) {
	c.t.Helper()
	c.must(lab.Poll(time.Minute, func() error {
		got, err := get()
		if err != nil || !reflect.DeepEqual(got, want) {
			return errors.Join(fmt.Errorf("%s: got %+v, want %+v", what, got, want), err)
		}
		return nil
	}))
}

// renameVolume has a node rewrite the volume's record, and waits until all nodes use that version.
func (c *settingsCluster) renameVolume(by *lab.ClusterNode, to string) {
	c.t.Helper()
	c.must(by.API.RenameVolume(c.ctx, c.volume, to))
	c.volume = to
	for _, n := range c.Nodes {
		c.await("the volume on "+n.Name, to, func() (any, error) {
			v, err := n.API.Volume(c.ctx, to)
			return v.Name, err
		})
	}
}

// TestSettingsSurviveAnOldNode has new nodes store settings, and a node of the previous release rewrite their
// records. Tokens and alert channels are only ever replaced as a whole.
func TestSettingsSurviveAnOldNode(t *testing.T) {
	c := newSettingsCluster(t)
	c.checkHooks()
	c.checkTarget()
	c.checkAttachment()
	c.checkSchedule()
	c.checkUser()
	c.checkNetwork()
	c.checkVolume()
	c.checkMembers()
}

// checkHooks has the old node move, run and delete hooks that a new one has set.
func (c *settingsCluster) checkHooks() {
	ctx, old, recent := c.ctx, c.old.API, c.recent.API
	ran := filepath.Join(c.t.TempDir(), "ran")
	hooks := map[string]api.Hook{
		"a.img": {Node: c.old.Name, Before: "echo before >>" + ran, After: "echo after >>" + ran},
		"b.img": {Node: c.third.Name, Agent: c.lab.Path("agent.sock")},
		"c.img": {Node: c.recent.Name, Before: "true"},
	}
	hookOn := func(from, path string) api.Hook {
		h := hooks[from]
		h.Image, h.LimitNS = c.image(path), int64(2*time.Minute)
		return h
	}
	for path := range hooks {
		c.ok(recent.CreateImage(ctx, api.CreateImage{Image: c.image(path), Size: mib}))
		c.ok(recent.SetHook(ctx, hookOn(path, path)))
	}
	c.renameVolume(c.recent, "Hooked") // an old node moves only the hooks that it has heard of

	c.ok(old.ChangeImage(ctx, c.image("a.img"), api.ChangeImage{Name: c.image("moved.img")}))
	c.must(old.DeleteImage(ctx, c.image("c.img"), true))
	for from, path := range map[string]string{"a.img": "moved.img", "b.img": "b.img"} {
		c.await("hook", hookOn(from, path), func() (any, error) { return recent.Hook(ctx, c.image(path)) })
	}
	for _, path := range []string{"a.img", "c.img"} {
		_, err := recent.Hook(ctx, c.image(path))
		apitest.WantRefusal(c.t, err, api.NotFound)
	}

	c.ok(recent.ChangeImage(ctx, c.image("moved.img"), api.ChangeImage{Name: c.image("a.img")}))
	c.ok(old.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{c.image("a.img")}, Name: "s"}))
	if text, err := os.ReadFile(ran); !strings.HasPrefix(string(text), "before\nafter\n") {
		c.t.Fatalf("the hook wrote %q, %v", text, err)
	}
}

func (c *settingsCluster) checkTarget() {
	const name, first, second = "iqn.2026-01.lunar.test:settings", "iqn.2026-01.example:a", "iqn.2026-01.example:b"
	const naa, serial = "6001405a1b2c3d4e5f60718293a4b5c6", "a1b2c3d4"
	ctx, recent := c.ctx, c.recent.API
	c.ok(recent.CreateTarget(ctx, name))
	c.ok(recent.Map(ctx, name, api.Map{Image: c.image("b.img"), LUN: new(uint16(7)), NAA: naa, Serial: serial}))
	c.must(recent.Allow(ctx, name, first))
	c.must(recent.SetCHAP(ctx, name, api.SetCHAP{User: "host", Secret: "secret-of-the-host"}))
	c.must(recent.SetCHAP(ctx, name, api.SetCHAP{User: "lunar", Secret: "secret-of-lunar", Mutual: true}))

	c.must(lab.Poll(time.Minute, func() error { return c.old.API.Allow(ctx, name, second) }))
	want := []any{true, []string{first, second}, api.CHAP{User: "host", MutualUser: "lunar"}, uint16(7), naa, serial}
	c.await("target", want, func() (any, error) {
		all, err := recent.Targets(ctx)
		for _, t := range all {
			if t.Name == name && t.CHAP != nil && len(t.LUNs) == 1 {
				return []any{t.Restricted, t.Allow, *t.CHAP, t.LUNs[0].Number, t.LUNs[0].NAA, t.LUNs[0].Serial}, err
			}
		}
		return all, err
	})
}

func (c *settingsCluster) checkAttachment() {
	hosts := []api.AttachedHost{
		{Initiator: "iqn.2026-01.example:a", Name: "a",
			Alias: "iqn.2026-01.example:tool", Addresses: []string{"192.0.2.1"}},
		{Initiator: "iqn.2026-01.example:b", Name: "b"},
	}
	c.ok(c.recent.API.AttachImage(c.ctx, c.image("a.img"), api.AttachImage{AttachedHost: hosts[0]}))
	c.ok(c.old.API.AttachImage(c.ctx, c.image("a.img"), api.AttachImage{AttachedHost: hosts[1]}))
	c.await("attachment", hosts, func() (any, error) {
		a, err := c.recent.API.Attachment(c.ctx, c.image("a.img"))
		return a.Hosts, err
	})
}

func (c *settingsCluster) checkSchedule() {
	made, err := c.recent.API.CreateSchedule(c.ctx, api.ScheduleSpec{
		Name: "nightly", Task: api.TaskBackup, Sources: []string{c.image("disk.img")}, When: "mon-fri 22:30",
		Zone: "UTC", Keep: "7 daily", To: c.t.TempDir(), EnvFile: c.lab.Path("env"), Node: c.recent.Name, NoHooks: true,
	})
	c.must(err)
	made.Keep = "8 daily"
	c.ok(c.old.API.ChangeSchedule(c.ctx, made.Name, api.ChangeSchedule{Keep: &made.Keep, Paused: new(true)}))
	c.await("schedule", made.ScheduleSpec, func() (any, error) {
		s, err := c.recent.API.Schedule(c.ctx, made.Name)
		return s.ScheduleSpec, err
	})
}

func (c *settingsCluster) checkUser() {
	user := api.AddWebUser{Name: "ada", Role: api.WebAdmin, Password: "correct horse battery"}
	c.ok(c.recent.API.AddWebUser(c.ctx, user))
	c.must(c.old.API.SetWebPassword(c.ctx, "ada", "another horse battery"))
	c.await("user", []string{"ada", api.WebAdmin}, func() (any, error) {
		var got []string
		all, err := c.recent.API.WebUsers(c.ctx)
		for _, u := range all {
			got = append(got, u.Name, u.Role)
		}
		return got, err
	})
}

func (c *settingsCluster) checkNetwork() {
	find := func(n *lab.ClusterNode) (api.Network, error) {
		all, err := n.API.Networks(c.ctx)
		for _, one := range all.Networks {
			if slices.Contains(one.Subnets, c.Network.Subnet.String()) {
				return one, err
			}
		}
		return api.Network{}, errors.Join(fmt.Errorf("no network among %+v", all), err)
	}
	set := func(n *lab.ClusterNode, r api.SetNetwork) {
		c.must(lab.Poll(time.Minute, func() error {
			one, err := find(n)
			if err == nil {
				_, err = n.API.SetNetwork(c.ctx, one.Name, r)
			}
			return err
		}))
	}
	set(c.recent, api.SetNetwork{Role: new(api.RoleCluster), LiveMigration: new(true)})
	set(c.old, api.SetNetwork{Metric: new(uint32(1234))})
	c.await("network", []any{api.RoleCluster, true, uint32(1234)}, func() (any, error) {
		one, err := find(c.recent)
		return []any{one.Role, one.LiveMigrationChosen, one.Metric}, err
	})
}

func (c *settingsCluster) checkVolume() {
	c.must(c.recent.API.SetAutoGrow(c.ctx, c.volume, true))
	c.must(c.recent.API.RedirectVolume(c.ctx, c.volume, true))
	c.must(lab.Poll(time.Minute, func() error { return c.third.API.OfflineVolume(c.ctx, c.volume, true) }))
	c.renameVolume(c.old, "Rewritten")
	c.await("auto-grow, redirected, offline", []bool{true, true, true}, func() (any, error) {
		v, err := c.recent.API.Volume(c.ctx, c.volume)
		rows := map[string]api.VolumeNode{}
		for _, row := range v.Nodes {
			rows[row.Node] = row
		}
		redirected := strings.Contains(rows[c.recent.Name].Reason, "UserRequest")
		return []bool{v.AutoGrow, redirected, rows[c.third.Name].State == api.StateAbsent}, err
	})
	c.ok(c.recent.API.Hook(c.ctx, c.image("b.img")))
}

// checkMembers has the old node admit a new one, for which it writes the cluster's record and a member's.
func (c *settingsCluster) checkMembers() {
	joiner, err := c.StartNonMember(c.ctx, 0)
	c.must(err)
	token, err := c.recent.API.NewToken(c.ctx, api.NewToken{})
	c.must(err)
	c.ok(joiner.API.JoinCluster(c.ctx, api.Join{Address: c.Network.Address(1).String(), Token: token.Token}))
	for _, n := range []*lab.ClusterNode{c.recent, c.third, joiner} {
		c.await("features of "+n.Name, api.Features(), func() (any, error) {
			member, err := c.recent.API.Node(c.ctx, n.Name)
			return member.Features, err
		})
	}
}
