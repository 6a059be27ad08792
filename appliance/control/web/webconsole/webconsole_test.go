package webconsole

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

func TestWebDiskThatHangsIsProbedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probes diskProbes
		var hanging atomic.Int32
		for range 3 {
			disks := []api.Disk{{Path: "hangs"}, {Path: "answers"}}
			ctx, cancel := context.WithTimeout(t.Context(), diskProbeLimit)
			probes.fill(ctx, disks, func(d *api.Disk) error {
				if d.Path == "hangs" {
					hanging.Add(1)
					<-t.Context().Done()
				}
				d.State = api.DiskFree
				return nil
			})
			cancel()
			if disks[0].State != api.DiskUnusable || disks[1].State != api.DiskFree || hanging.Load() != 1 {
				t.Errorf("%+v, %d probes hang", disks, hanging.Load())
			}
		}
	})
}

func TestWebSettingsHaveNoSecrets(t *testing.T) {
	c := config.Default()
	c.Fence.Agent = []string{"/usr/sbin/fence_ipmilan", "--password=hunter2"}
	c.Fence.Devices = []config.FenceDevice{{Node: "n1", Options: map[string]any{"community": "hunter2"}}}
	c.Cluster.Endpoints = []string{"https://root:hunter2@etcd.example:2379"}
	text := fmt.Sprint(SettingsOf(c))
	if strings.Contains(text, "hunter2") || !strings.Contains(text, `fence.agent ["/usr/sbin/fence_ipmilan"`) {
		t.Error(text)
	}
}
