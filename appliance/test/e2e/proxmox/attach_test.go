package proxmox

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
)

func iqnOf(host string) string { return "iqn.2026-01.example:" + host }

func attachAs(host string) api.AttachImage {
	return api.AttachImage{AttachedHost: api.AttachedHost{Initiator: iqnOf(host)}}
}

func qemuIO(target, portal, host, command string) []string {
	return []string{"qemu-io", "-c", command, "--image-opts",
		fmt.Sprintf("driver=iscsi,transport=tcp,lun=0,portal=%s,target=%s,initiator-name=%s", portal, target, iqnOf(host))}
}

// TestAttach changes an image's hosts at one node and looks at the other, without waiting.
func TestAttach(t *testing.T) {
	t.Parallel()
	s := clusterOf(t, 2)
	const image = volume + "/Ünusual name_1.img"
	ctx, other := s.ctx, s.cluster.Nodes[1]
	_, err := s.api.AttachImage(ctx, image, attachAs("a"))
	apitest.WantRefusal(t, err, api.NotFound)
	planned, err := other.API.Attachment(ctx, image)
	check(t, err)
	_, err = s.api.CreateTarget(ctx, planned.Target)
	apitest.WantRefusal(t, err, api.Invalid, "reserved for attached images")
	_, err = s.api.CreateImage(ctx, api.CreateImage{Image: image, Size: 1 << 20})
	check(t, err)
	login := func(host string) error {
		_, err := lab.Run(ctx, qemuIO(planned.Target, other.Portal(), host, "read 0 512")...)
		return err
	}
	sessions := func() (n int) {
		all, err := other.API.Sessions(ctx)
		check(t, err)
		for _, x := range all.Sessions {
			if x.Initiator == iqnOf("b") {
				n++
			}
		}
		return n
	}

	elsewhere := attachAs("a")
	elsewhere.Alias, elsewhere.Addresses = iqnOf("b"), []string{s.cluster.Network.Address(99).String()}
	first, err := s.api.AttachImage(ctx, image, elsewhere)
	check(t, err)
	equal(t, "portals", len(first.Portals), 2)
	check(t, login("a"))
	wantError(t, login("b"), "Authorization failure")

	_, err = s.api.AttachImage(ctx, image, attachAs("b"))
	check(t, err)
	user, err := s.lab.Start(qemuIO(first.Target, other.Portal(), "b", "sleep 600000")...)
	check(t, err)
	defer user.Kill()
	check(t, lab.Poll(time.Minute, func() error {
		if sessions() == 0 {
			return fmt.Errorf("no session: %s", user.Log())
		}
		return nil
	}))
	apitest.WantRefusal(t, s.api.DetachImage(ctx, image, api.DetachImage{Initiator: iqnOf("b"), IfIdle: true}), api.Busy, "in use")
	apitest.WantRefusal(t, s.api.DetachImage(ctx, image, api.DetachImage{}), api.Invalid)
	check(t, s.api.DetachImage(ctx, image, api.DetachImage{Initiator: iqnOf("b")}))
	equal(t, "sessions after the detach", sessions(), 0)
	user.Kill()
	check(t, login("a"))

	everybody := api.DetachImage{Initiator: api.AllInitiators}
	_, err = s.api.Map(ctx, first.Target, api.Map{Image: lab.ClusterImage, Share: true})
	check(t, err)
	_, err = s.api.AttachImage(ctx, image, attachAs("b"))
	apitest.WantRefusal(t, err, api.Refused, "another image")
	apitest.WantRefusal(t, s.api.DetachImage(ctx, image, everybody), api.Refused, "another image")
	check(t, s.api.UnmapLUN(ctx, first.Target, 1, true))
	check(t, s.api.DetachImage(ctx, image, everybody))

	var race sync.WaitGroup
	var errs [2]error
	for i, n := range s.cluster.Nodes {
		r := attachAs(n.Name)
		r.Exclusive = true
		race.Go(func() { _, errs[i] = n.API.AttachImage(ctx, image, r) })
	}
	race.Wait()
	if (errs[0] == nil) == (errs[1] == nil) {
		t.Fatalf("two exclusive attaches: %v", errs)
	}
	again, err := other.API.Attachment(ctx, image)
	check(t, err)
	equal(t, "NAA", again.NAA, first.NAA)
	check(t, s.api.DetachImage(ctx, image, everybody))
	check(t, other.API.DeleteImage(ctx, image, true))
	check(t, s.api.DetachImage(ctx, image, everybody))
}
