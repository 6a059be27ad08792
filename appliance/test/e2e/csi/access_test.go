package csi

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/internal/eventually"
)

// TestAccess shares one lunard. Each part leaves its volume empty.
func TestAccess(t *testing.T) {
	s := newSite(t)
	for _, part := range []func(){
		s.testCHAP, s.testUnconfirmedDetach, s.testExpiry, s.testSilentServer, s.testAnswers,
	} {
		part()
		s.checkEmpty()
	}
}

var firstKey, secondKey = strings.Repeat("1st-key.", 4), strings.Repeat("2nd-key.", 4)

// useKeys turns CHAP on for the controller, and returns the flag that does so.
func (s *testSite) useKeys(keys ...string) string {
	flag := "--chap-keys-file=" + s.lab.Path("keys")
	s.must(os.WriteFile(s.lab.Path("keys"), []byte(strings.Join(keys, "\n")), 0o600))
	if len(s.flags) == 0 {
		s.flags = []string{flag}
		s.restartDriver()
	}
	return flag
}

// secretOf returns the secret of a volume's "host" or "target".
func (v *testVolume) secretOf(side, key string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(side + " " + v.published["target"]))
	return fmt.Sprintf("%.16x", mac.Sum(nil))
}

// inquire logs in with mutual CHAP.
func (v *testVolume) inquire(key string) error {
	portal, _, _ := strings.Cut(v.published["portals"], ",")
	return errorOf(lab.Run(v.s.ctx, "iscsi-inq", "-i", v.published["initiator"], fmt.Sprintf(
		"iscsi://%s%%%s@%s/%s/0?target_user=lunar&target_password=%s",
		v.published["chapUser"], v.secretOf("host", key), portal, v.published["target"], v.secretOf("target", key))))
}

func (v *testVolume) checkNoSecret(key, text string) {
	v.s.t.Helper()
	for _, secret := range []string{key, v.secretOf("host", key), v.secretOf("target", key)} {
		if strings.Contains(text, secret) {
			v.s.t.Errorf("%s is in:\n%s", secret, text)
		}
	}
}

func (s *testSite) testCHAP() {
	s.useKeys(firstKey)
	v := s.volume("pvc-chap", "", mib)
	v.capability.AccessMode.Mode = manyNodes
	s.must(v.create())
	s.must(v.attach("a"))
	s.checkShutOut(v.published) // without the secret
	s.must(v.inquire(firstKey))

	s.useKeys(secondKey, firstKey)
	s.must(v.attach("b")) // the volume keeps its key while it is attached
	s.must(v.inquire(firstKey))
	s.must(v.detach("a"))
	s.must(v.detach("b"))
	s.useKeys("too-short")
	s.refused(v.attach("a"), codes.Internal, "at least 32")
	s.useKeys(secondKey)
	s.must(v.attach("a"))
	s.must(v.inquire(secondKey))
	if v.inquire(firstKey) == nil {
		s.t.Error("a replaced key still opens the volume")
	}
	logged, err := s.lunard.Ctl(s.ctx, "log")
	s.must(err)
	recorded, err := os.ReadFile(s.lab.Recording)
	s.must(err)
	v.checkNoSecret(secondKey, fmt.Sprint(v.published, s.driver.Log(), s.lunard.Log(), logged, string(recorded)))
	s.must(v.detach("a"))
	s.must(v.delete())
	s.flags = nil
	s.restartDriver()
}

// testUnconfirmedDetach opens a volume to no node while Lunar cannot confirm the end of earlier sessions.
func (s *testSite) testUnconfirmedDetach() {
	v := s.volume("pvc-unconfirmed", "", mib)
	s.must(v.create())
	undo := s.interpose(func(*http.Request) {}, func(r *http.Response) error {
		if r.Request.Method == http.MethodDelete {
			return os.ErrDeadlineExceeded
		}
		return nil
	})
	s.refused(v.attach("b"), codes.Unavailable, "earlier nodes")
	undo()
	s.must(v.delete()) // it is not attached
}

func (s *testSite) testExpiry() {
	v := s.volume("pvc-expiry", "", mib)
	s.must(v.create())
	s.must(v.attach("a"))
	token, err := s.api.CreateAPIToken(s.ctx,
		api.CreateAPIToken{Name: "csi", Role: api.TokenOperator, Seconds: 1, Replace: true})
	s.must(err)
	s.must(os.WriteFile(s.lab.Path("token"), []byte(token.Secret), 0o600))
	eventually.True(s.t, "the token expires", func() bool { return status.Code(v.create()) == codes.Unauthenticated })
	s.refused(v.detach("a"), codes.Unauthenticated, "token csi expired at")
	s.refused(v.expand(), codes.Unauthenticated, "the driver's Secret")
	s.must(s.qemuIO(v.published, "write 0 4k"))
	s.replaceToken(api.TokenOperator)
	s.must(v.detach("a"))
	s.must(v.delete())
}

// testSilentServer lets the first server hang on a connection that the driver has already.
func (s *testSite) testSilentServer() {
	server, fingerprint := s.servers, s.fingerprint
	undo := s.interpose(func(r *http.Request) { <-r.Context().Done() }, nil)
	s.servers, s.fingerprint = s.servers+","+server, s.fingerprint+","+fingerprint
	s.restartDriver()
	v := s.volume("pvc-silent", "", mib)
	s.must(v.create())
	s.must(v.delete())
	undo()
}

// answer returns what the node service hears at the volume's portal. It has no iscsiadm to log in with.
func (s *testSite) answer(v *testVolume) string {
	return status.Convert(errorOf(csi.NewNodeClient(s.conn).NodeStageVolume(s.ctx, &csi.NodeStageVolumeRequest{
		VolumeId: v.id, PublishContext: v.published,
		StagingTargetPath: s.lab.Path("staging"), VolumeCapability: v.capability,
	}))).Message()
}

const notAttached = "the volume is not attached"

// testAnswers shows that lunard says "not attached" only to a node that it has detached.
func (s *testSite) testAnswers() {
	s.flags = []string{"--multipath=false"}
	s.restartDriver()
	v := s.volume("pvc-answers", "", mib)
	expect := func(v *testVolume, want string) {
		s.t.Helper()
		if got := s.answer(v); !strings.Contains(got, want) {
			s.t.Errorf("%q, want %q", got, want)
		}
	}
	s.must(v.create())
	s.must(v.attach("a"))
	s.lunard.Signal(syscall.SIGSTOP)
	s.must(unix.Waitid(unix.P_PID, s.lunard.PID(), nil, unix.WSTOPPED|unix.WNOWAIT, nil)) // until all threads have stopped
	expect(v, "does not answer")
	s.lunard.Signal(syscall.SIGCONT)
	restarted := make(chan error, 1)
	go func() { restarted <- errors.Join(s.lunard.Stop(), s.lunard.Start(s.ctx)) }()
	for len(restarted) == 0 {
		if got := s.answer(v); strings.Contains(got, notAttached) {
			s.t.Errorf("during a restart: %s", got)
		}
	}
	s.must(<-restarted)
	former := *v
	eventually.NoError(s.t, "the API is back", func() error { return v.detach("a") })
	expect(v, notAttached+" to any node")
	s.must(v.attach("b"))
	expect(&former, notAttached+" to this node")
	s.must(v.detach("b"))
	s.must(v.delete())
}
