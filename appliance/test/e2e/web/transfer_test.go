package web

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func (s *singleNode) shell(script string) string {
	s.t.Helper()
	out, err := lab.Run(s.ctx, "sh", "-ec", `cd "$0"; `+script, s.lab.Dir)
	labtest.Check(s.t, err)
	return strings.TrimSpace(out)
}

func TestUploadAndDownload(t *testing.T) {
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs"))
	raw, err := s.lab.RandomFile("disk.raw", 64*mib, 4)
	labtest.Check(t, err)
	s.shell(`qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw "web 1.vmdk"
		qemu-img convert -O qcow2 disk.raw cloud.qcow2; qemu-img snapshot -c old cloud.qcow2; gzip -1 cloud.qcow2`)
	s.signIn("operator", password)
	s.navigate("images")

	s.clickButtons("Upload …")
	s.attach(s.lab.Path("web 1.vmdk"))
	s.clickButtons("Upload")
	s.awaitText("web 1-flat.vmdk")
	s.attach(s.lab.Path("web 1-flat.vmdk"), s.lab.Path("web 1.vmdk"))
	s.clickButtons("Upload")
	s.awaitText("Volume1/web 1.img is uploaded")

	s.clickButtons("Upload …")
	s.attach(s.lab.Path("cloud.qcow2.gz"))
	s.clickButtons("Upload")
	s.waitFor("a warning", "document.querySelector('dialog .notice')?.innerText.includes('snapshot')")
	s.screenshotVariants("upload-warning")
	s.clickButtons("Close")

	s.click(row("cloud.img") + ".querySelector('button')")
	s.clickButtons("Take snapshot")
	s.waitFor("one snapshot", row("cloud.img")+".querySelector('.snapshots').innerText === '1'")
	s.screenshotVariants("images-actions")
	labtest.Check(t, s.call("", "Browser.setDownloadBehavior",
		map[string]any{"behavior": "allow", "downloadPath": s.lab.Path("saved")}, nil))
	for _, name := range []string{"web 1.img", "cloud.img"} {
		s.click(row(name) + ".querySelector('button:last-child')")
		s.awaitText("as of the start of the download")
		s.screenshotVariants("download")
		s.clickButtons("Download")
		saved := s.lab.Path("saved/" + name)
		labtest.Check(t, lab.Poll(pageLimit, func() error { return lab.Equal(s.ctx, raw, saved) }))
	}
	s.checkNoErrors()
}

// TestAPIBehindProxy runs lunarctl through nginx with the settings of the manual.
func TestAPIBehindProxy(t *testing.T) {
	s := &singleNode{browserTab: &browserTab{browser: &browser{t: t}}} // without a browser
	address, proxy := labtest.FreeAddress(t), labtest.FreeAddress(t)
	s.ctx, s.lab = openLab(t)
	disk, err := s.lab.Loop("disk", 512*mib)
	labtest.Check(t, err)
	s.node, err = s.lab.Lunard(s.ctx, lab.Config{Extra: fmt.Sprintf("[api]\naddress = %q\n", address)})
	labtest.Check(t, err)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+disk.Path+" --format xfs"))
	_, err = s.lab.RandomFile("disk.raw", 16*mib, 2)
	labtest.Check(t, err)
	lunarctl := s.lab.Bin + "/lunarctl"
	s.shell(fmt.Sprintf(`export LUNAR_SOCKET=%s
		%s token create t --role admin >token; %[2]s token endpoint --pem >lunar.pem
		openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 \
			-out api.pem -keyout api.key`, s.node.Socket, lunarctl))
	s.runNginx(manualNginx(t, "reference/api.md",
		"listen 443", "listen "+proxy, "127.0.0.1:9443", address, "/etc/nginx", s.lab.Dir))
	s.shell(fmt.Sprintf(`export LUNAR_SERVER=https://%s LUNAR_TOKEN=$(cat token)
		export LUNAR_FINGERPRINT=$(openssl x509 -in api.pem -noout -fingerprint -sha256 | cut -d= -f2)
		%s image import disk.raw Volume1/vms/a.img
		%[2]s image export Volume1/vms/a.img back.raw; cmp disk.raw back.raw
		%[2]s image resize Volume1/vms/a.img --size 32MiB
		%[2]s log | grep image.resize
		CURL="curl -sS --fail --noproxy 127.0.0.1 --cacert api.pem --oauth2-bearer $LUNAR_TOKEN"
		$CURL "$LUNAR_SERVER/v1/uploads/Volume1/vms%%2Fb.img?size=16777216" -T disk.raw
		$CURL $LUNAR_SERVER/v1/downloads/Volume1/vms%%2Fb.img | cmp - disk.raw`, proxy, lunarctl))
}

// manualNginx returns a page's settings for nginx, with pairs of texts replaced.
func manualNginx(t *testing.T, page string, pairs ...string) string {
	manual, err := os.ReadFile("../../../docs/" + page)
	labtest.Check(t, err)
	_, block, _ := strings.Cut(string(manual), "```nginx\n")
	block, _, _ = strings.Cut(block, "```")
	return strings.NewReplacer(pairs...).Replace(block)
}
