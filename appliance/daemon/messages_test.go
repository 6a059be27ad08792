package daemon

import (
	"crypto/md5"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

func TestSizeBeyondTheLimitIsCalledThat(t *testing.T) {
	b := newTestNode(t)
	c := b.start()
	b.exportImage(b.disk())
	for _, size := range []int64{7 << 60, 7<<60 + 1} {
		_, err := c.CreateImage(t.Context(), api.CreateImage{Image: "Volume1/x", Size: size})
		apitest.WantRefusal(t, err, api.Invalid, "beyond the limit of 1EiB")
		_, err = c.ChangeImage(t.Context(), "Volume1/disk.img", api.ChangeImage{Size: size})
		apitest.WantRefusal(t, err, api.Invalid, "beyond the limit of 1EiB")
	}
	var many api.CreateSnapshot
	for i := range protocol.MaxSnapshotImages + 1 {
		many.Images = append(many.Images, fmt.Sprintf("Volume1/%d.img", i))
	}
	_, err := c.CreateSnapshot(t.Context(), many)
	apitest.WantRefusal(t, err, api.Invalid, "exceed the limit of 256")
}

func TestDamagedDiskGetsNoAdviceForAVolume(t *testing.T) {
	b := newTestNode(t)
	c, dev := b.start(), b.disk()
	must(t, exec.Command("mkfs.xfs", "-q", dev).Run())
	must(t, exec.Command("xfs_db", "-x", "-c", "path /", "-c", "write -c core.magic 0", dev).Run())
	for _, force := range []bool{false, true} {
		_, err := c.AddVolume(t.Context(), api.AddVolume{Device: dev, Force: force})
		if err == nil || !strings.Contains(err.Error(), "xfs_repair") || strings.Contains(err.Error(), "volume repair") {
			t.Errorf("force %t: %v", force, err)
		}
	}
}

// securityStage connects, and returns a function that sends a login's keys and returns those of the answer.
func securityStage(t *testing.T, portal string) func(pairs ...string) map[string]string {
	conn, err := net.Dial("tcp", portal)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	i := initiator{t: t, conn: conn}
	return func(pairs ...string) map[string]string {
		var h pdu.Header
		h.Reset(pdu.OpLoginRequest, pdu.LoginFlags(false, false, pdu.StageSecurity, pdu.StageOperational))
		h.SetImmediate()
		i.send(&h, []byte(strings.Join(pairs, "\x00")+"\x00"))
		_, text := i.receive()
		keys := map[string]string{}
		for pair := range strings.SplitSeq(string(text), "\x00") {
			key, value, _ := strings.Cut(pair, "=")
			keys[key] = value
		}
		return keys
	}
}

func TestFailedAuthenticationsHaveTheirOwnAdvice(t *testing.T) {
	b := newTestNode(t)
	c := b.start()
	b.exportImage(b.disk())
	await := func(advice string) {
		t.Helper()
		eventually.True(t, advice, func() bool {
			has := func(e api.Event) bool { return strings.Contains(e.Text, advice) }
			return slices.ContainsFunc(logged(t, c, "login.refused"), has)
		})
	}
	const name, onlyCHAP = "InitiatorName=" + initiatorName, "AuthMethod=CHAP"
	securityStage(t, b.portal())(name, "SessionType=Discovery", onlyCHAP)
	await("discovery has no CHAP")
	securityStage(t, b.portal())(name, "TargetName="+iqn, onlyCHAP)
	await("the host requires CHAP, but the target does not use it")

	const secret = "northgate-7712"
	must(t, c.SetCHAP(t.Context(), iqn, api.SetCHAP{User: "u", Secret: secret}))
	_ = qemuIO(t, b.portal(), "u%another-secret@", "read 0 4k")
	await("the host needs the user and the secret that `lunarctl target chap " + iqn)
	send := securityStage(t, b.portal())
	send(name, "TargetName="+iqn, onlyCHAP)
	asked := send("CHAP_A=5")
	id, _ := strconv.Atoi(asked["CHAP_I"])
	challenge, _ := hex.DecodeString(strings.TrimPrefix(asked["CHAP_C"], "0x"))
	proof := md5.Sum(slices.Concat([]byte{byte(id)}, []byte(secret), challenge))
	send("CHAP_N=u", fmt.Sprintf("CHAP_R=0x%x", proof), "CHAP_I=1", "CHAP_C=0x0102")
	await("--user USER --mutual")
}

func TestNodeWithAVolumeKeepsItsName(t *testing.T) {
	b := newTestNode(t)
	file := filepath.Join(t.TempDir(), "lunard.toml")
	nameAtStart := func(setting string) string {
		must(t, os.WriteFile(file, fmt.Appendf(nil, "state_dir = %q\n%s", b.config.StateDir, setting), 0o600))
		c, err := (&commandOptions{config: file}).load()
		must(t, err)
		return c.Node.Name
	}
	host := nameAtStart("")
	b.config.Node.Name = "former-host"
	b.start()
	b.stop()
	if got := nameAtStart(""); got != host {
		t.Errorf("without a volume it is %s", got)
	}
	_, err := b.start().AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
	must(t, err)
	b.stop()
	if kept, set := nameAtStart(""), nameAtStart("node.name = '"+host+"'"); kept != "former-host" || set != host {
		t.Errorf("with a volume it is %s, and with node.name %s", kept, set)
	}
}
