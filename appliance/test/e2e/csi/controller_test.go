package csi

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// TestController shares one lunard. Each part leaves its volume empty.
func TestController(t *testing.T) {
	s := newSite(t)
	for _, part := range []struct {
		name string
		run  func()
	}{
		{"access", s.testAccess}, {"clones", s.testClones}, {"names", s.testNames}, {"refusals", s.testRefusals},
		{"foreign images", s.testForeignImages}, {"tokens", s.testTokens}, {"deaths", s.testDeaths},
		{"another version", s.testOtherVersion}, {"limits", s.testLimits}, {"full", s.testFull},
	} {
		t.Log(part.name)
		part.run()
		s.checkEmpty()
	}
}

func (s *testSite) checkShutOut(published map[string]string) {
	s.t.Helper()
	if err := s.qemuIO(published, "read 0 4k"); err == nil || !strings.Contains(err.Error(), "log in") {
		s.t.Errorf("%s is not shut out: %v", published["initiator"], err)
	}
}

func (s *testSite) testAccess() {
	v := s.volume("pvc-access", "", mib)
	s.must(v.create())
	s.must(v.attach("a"))
	first, stranger := v.published, maps.Clone(v.published)
	stranger["initiator"] = "iqn.2026-01.test.lunar:stranger"
	s.checkShutOut(stranger)
	s.refused(v.attach("b"), codes.FailedPrecondition, first["initiator"])
	s.refused(v.delete(), codes.FailedPrecondition, "")
	s.must(v.detach("b"))

	v.capability.AccessMode.Mode = manyNodes // a live migration
	s.must(v.attach("b"))
	s.must(s.qemuIO(first, "write -P 7 0 4k"))
	s.must(v.detach("a"))
	s.checkShutOut(first)
	s.must(s.qemuIO(v.published, "read -P 7 0 4k"))

	s.must(v.attach("a"))
	s.checkShutOut(first) // the session of an earlier publication
	s.must(v.detach("a"))
	s.must(v.detach("b"))
	s.must(v.delete())
}

func (s *testSite) testClones() {
	v := s.volume("pvc-source", "", mib)
	s.must(v.create())
	s.must(v.attach("a"))
	s.must(s.qemuIO(v.published, "write -P 1 0 1M"))
	cloned := v.clone("pvc-cloned")
	s.must(v.snapshot())
	s.must(s.qemuIO(v.published, "write -P 2 0 1M"))
	s.must(cloned.create())
	s.must(v.detach("a"))
	s.must(v.delete())
	s.must(v.snapshot()) // a repeat finds it without its source
	restored, small := v.clone("pvc-restored"), v.clone("pvc-small")
	small.size = mib / 2
	s.refused(small.create(), codes.OutOfRange, "exceeds")
	s.must(restored.create())
	s.must(v.deleteSnapshot())
	for i, c := range []*testVolume{restored, cloned} {
		c.size = mib
		s.must(c.expand()) // must not shrink
		c.checkSize(2 * mib)
		s.must(c.attach("a"))
		s.must(s.qemuIO(c.published, fmt.Sprintf("read -P %d 0 1M", i+1)))
		if c.published["naa"] == v.published["naa"] {
			s.t.Errorf("%s has the identity of its source", c.id)
		}
		s.must(c.detach("a"))
		s.must(c.delete())
	}
}

func (s *testSite) testLimits() {
	expect := func(v *testVolume, want string) {
		s.t.Helper()
		s.must(v.create())
		if l, err := s.api.ImageLimit(s.ctx, v.id); err != nil || l.Text() != want {
			s.t.Errorf("%s has %+v, %v; want %s", v.id, l, err, want)
		}
	}
	setLimit := func(folder string, iops int64) {
		s.ok(s.api.SetImageLimit(s.ctx, folder, api.SetImageLimit{IOLimit: api.IOLimit{IOPS: iops}}))
	}
	setLimit(pool, 9000)
	v := s.volume("pvc-limited", "", mib)
	v.parameters = map[string]string{"iops": "500", "bandwidth": "100Mi", "burst": "10s"}
	expect(v, "500 IOPS, 100MiB/s, burst 10s")
	cloned := v.clone("pvc-cloned")
	expect(cloned, "9000 IOPS")
	s.must(v.snapshot())
	restored := v.clone("pvc-restored")
	restored.parameters = map[string]string{"iops": "600"}
	expect(restored, "600 IOPS")

	setLimit(path.Dir(v.id)+"/", 700)
	second := s.volume("pvc-second", "", mib)
	second.parameters = v.parameters
	expect(second, "700 IOPS")
	bad := s.volume("pvc-bad", "", mib)
	bad.parameters = map[string]string{"iops": "1"}
	s.refused(bad.create(), codes.InvalidArgument, "from 10")

	s.must(v.deleteSnapshot())
	for _, made := range []*testVolume{v, cloned, restored, second} {
		s.must(made.delete())
	}
	s.ok(s.api.ClearImageLimit(s.ctx, pool))
}

func (s *testSite) testNames() {
	var all []*testVolume
	for _, name := range []string{"a b", "A b", "a/b", "a@b", "../a", ".lunar", "-f", "%2f?x#", "Größe", strings.Repeat("長", 42)} {
		all = append(all, s.volume(name, "", int64(len(all)+1)*mib)) // equal IDs would conflict in size
	}
	for _, step := range []func(*testVolume) error{
		(*testVolume).create, (*testVolume).snapshot,
		func(v *testVolume) error { return v.attach(v.name) }, func(v *testVolume) error { return v.detach(v.name) },
		(*testVolume).delete, (*testVolume).deleteSnapshot,
	} {
		var calls errgroup.Group
		for _, v := range all {
			calls.Go(func() error { return step(v) })
		}
		s.must(calls.Wait())
	}
}

func (s *testSite) testRefusals() {
	for text, spoil := range map[string]func(*testVolume){
		"volumeMode Block": func(v *testVolume) { v.capability.AccessMode.Mode = manyNodes },
		"ntfs":             func(v *testVolume) { v.setType("ntfs") },
		"volumes":          func(v *testVolume) { v.parameters = map[string]string{"volumes": pool} },
		pool:               func(v *testVolume) { v.parameters = map[string]string{"volume": "Other"} },
	} {
		v := s.volume("pvc-bad", "ext4", 16*mib)
		spoil(v)
		s.refused(v.create(), codes.InvalidArgument, text)
	}
	v := s.volume("pvc-renamed", "", mib)
	s.must(v.create())
	s.must(s.api.RenameVolume(s.ctx, pool, "Other"))
	if v.delete() == nil || v.detach("a") == nil {
		s.t.Error("an image on a renamed volume counts as gone")
	}
	s.must(s.api.RenameVolume(s.ctx, "Other", pool))
	s.must(v.delete())
}

func (s *testSite) testForeignImages() {
	v := s.volume("snapshot-foreign", "", mib)
	v.id = pool + "/vm.img"
	s.ok(s.api.CreateImage(s.ctx, api.CreateImage{Image: v.id, Size: mib}))
	s.refused(v.delete(), codes.FailedPrecondition, "outside")
	s.must(v.snapshot())
	s.must((&testVolume{s: s, snapshotID: pool + "@" + v.name}).deleteSnapshot())
	s.must(s.api.DeleteSnapshot(s.ctx, v.snapshotID, true)) // it is still there
	const target = "iqn.2026-01.test.lunar:open"
	s.ok(lab.CreateOpenTarget(s.ctx, s.api, target))
	s.ok(s.api.Map(s.ctx, target, api.Map{Image: v.id}))
	s.refused(v.attach("a"), codes.FailedPrecondition, "unmap")
	s.must(s.api.DeleteTarget(s.ctx, target, true))
	s.must(s.api.DeleteImage(s.ctx, v.id, true))
	s.must(v.delete())
}

func (s *testSite) testTokens() {
	v := s.volume("pvc-token", "", mib)
	s.must(v.create())
	s.must(v.attach("a"))
	s.replaceToken(api.TokenViewer)
	for _, err := range []error{v.clone("pvc-new").create(), v.snapshot(), v.attach("a"), v.detach("a"), v.delete()} {
		s.refused(err, codes.PermissionDenied, "operator")
	}
	s.must(s.api.RevokeAPIToken(s.ctx, "csi"))
	s.refused(v.delete(), codes.Unauthenticated, "token")
	s.replaceToken(api.TokenOperator)
	s.must(v.detach("a"))
	s.must(v.delete())
}

// interpose puts a proxy between the driver and lunard, until undo is called.
func (s *testSite) interpose(before func(*http.Request), after func(*http.Response) error) (undo func()) {
	server, fingerprint := s.servers, s.fingerprint
	proxy := httptest.NewTLSServer(&httputil.ReverseProxy{
		Rewrite:        func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "https", Host: server}); before(r.Out) },
		ModifyResponse: after,
		Transport:      &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	})
	s.servers, s.fingerprint = proxy.URL, fmt.Sprintf("%x", sha256.Sum256(proxy.Certificate().Raw))
	s.restartDriver()
	return func() {
		s.servers, s.fingerprint = server, fingerprint
		s.restartDriver()
		proxy.Close()
	}
}

// testDeaths kills the driver after the first request of each call, then after the second, and so
// on. lunard has executed that request, but the driver never gets the answer.
func (s *testSite) testDeaths() {
	var left atomic.Int64
	killed := make(chan struct{}, 1)
	defer s.interpose(func(*http.Request) {}, func(*http.Response) error {
		if left.Add(-1) == 0 {
			s.driver.Kill()
			killed <- struct{}{}
		}
		return nil
	})()
	for request, deaths := int64(1), 1; deaths > 0; request++ {
		deaths = 0
		twice := func(call func() error) {
			s.t.Helper()
			left.Store(request)
			if err := call(); left.Swap(0) > 0 {
				s.must(err)
			} else {
				<-killed
				deaths++
				s.restartDriver()
			}
			s.must(call())
		}
		v := s.volume("pvc-death", "", mib)
		twice(v.create)
		twice(func() error { return v.attach("a") })
		twice(v.snapshot)
		c := v.clone("pvc-death-clone")
		twice(c.create)
		c.checkSize(2 * mib)
		v.size = 3 * mib
		twice(v.expand)
		v.checkSize(3 * mib)
		twice(func() error { return v.detach("a") })
		twice(v.delete)
		twice(v.deleteSnapshot)
		s.must(c.delete())
		s.checkEmpty()
		s.t.Logf("%d deaths after request %d", deaths, request)
	}
}

// testOtherVersion gets lunard's answer to routes that it lacks. None may count as "already gone".
func (s *testSite) testOtherVersion() {
	v := s.volume("pvc-version", "", mib)
	s.must(v.create())
	undo := s.interpose(func(r *http.Request) {
		if r.Method != http.MethodGet {
			r.URL.Path = "/v1/of-another-version"
		}
	}, nil)
	for _, err := range []error{v.clone("pvc-new").create(), v.snapshot(), v.attach("a"), v.detach("a"), v.delete()} {
		s.refused(err, codes.InvalidArgument, "does not support the call")
	}
	undo()
	s.must(v.delete())
}

func (s *testSite) testFull() {
	v := s.volume("pvc-filler", "", 1024*mib)
	s.must(v.create())
	s.must(v.attach("a"))
	if s.qemuIO(v.published, "write -z 0 320M") == nil {
		s.t.Fatal("the volume is not full")
	}
	s.must(v.create()) // a repeat needs no space
	s.refused(s.volume("pvc-new", "", mib).create(), codes.ResourceExhausted, "full")
	s.refused(v.clone("pvc-new").create(), codes.ResourceExhausted, "full")
	v.size *= 2
	s.refused(v.expand(), codes.ResourceExhausted, "full")
	s.must(v.detach("a"))
	s.must(v.delete())
}
