package transfer

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// uploadNode is a node with the volume V, and a client of its socket.
type uploadNode struct {
	*lab.Lunard
	t      *testing.T
	ctx    context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab    *lab.Lab
	device string
	http   http.Client
}

func newUploadNode(t *testing.T, fs string) *uploadNode {
	n := &uploadNode{t: t}
	n.ctx, n.lab = openLab(t)
	var err error
	n.Lunard, err = n.lab.Lunard(n.ctx, lab.Config{})
	labtest.Check(t, err)
	device, err := n.lab.Loop("lun", 320*mib)
	labtest.Check(t, err)
	n.device = device.Path
	ctl(n.ctx, t, n.Lunard, "volume", "add", n.device, "--name", "V", "--format", fs)
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", n.Socket)
	}
	n.http.Transport = &http.Transport{DialContext: dial, DisableKeepAlives: true}
	return n
}

// upload returns the answer's status and body, or the error.
func (n *uploadNode) upload(query string, size int, body io.Reader) string {
	url := fmt.Sprintf("http://lunard/v1/uploads/V/up.img?size=%d&%s", size, query)
	r, _ := http.NewRequestWithContext(n.ctx, http.MethodPut, url, body)
	resp, err := n.http.Do(r)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return fmt.Sprintf("%d %s", resp.StatusCode, text)
}

// uploadFiles uploads files of the lab, without their last cut bytes.
func (n *uploadNode) uploadFiles(cut int, names ...string) string {
	var list []api.UploadFile
	var content []byte
	for _, name := range names {
		data, err := os.ReadFile(n.lab.Path(name))
		labtest.Check(n.t, err)
		list, content = append(list, api.UploadFile{Name: name, Size: int64(len(data))}), append(content, data...)
	}
	query, line := "file="+names[0], []byte{}
	if len(names) > 1 {
		line, _ = json.Marshal(list)
		query, line = "several", append(line, '\n')
	}
	return n.upload(query, len(content), bytes.NewReader(append(line, content[:len(content)-cut]...)))
}

func (n *uploadNode) download(image string) *http.Response {
	resp, err := n.http.Get("http://lunard/v1/downloads/" + image)
	labtest.Check(n.t, err)
	n.t.Cleanup(func() { resp.Body.Close() })
	return resp
}

func (n *uploadNode) want(answer string, words ...string) {
	n.t.Helper()
	for _, word := range words {
		if !strings.Contains(answer, word) {
			n.t.Errorf("%s: want %q", answer, word)
		}
	}
}

// free returns the volume's free bytes, or 0 while it is not online.
func (n *uploadNode) free() int64 {
	client := api.NewClient(n.Socket)
	defer client.Close()
	v, _ := client.Volume(n.ctx, "V")
	return v.Free
}

func (n *uploadNode) checkVolumeIsEmpty() {
	n.t.Helper()
	checkNoLeftovers(n.ctx, n.t, n.Lunard, n.lab)
	labtest.Check(n.t, lab.Poll(time.Minute, func() error {
		_, err := n.Ctl(n.ctx, "volume", "eject", "V")
		return err
	}))
	if left := transferFiles(n.ctx, n.t, n.device); len(left) > 0 {
		n.t.Errorf("left on the volume: %q", left)
	}
}

func TestUploadFormats(t *testing.T) {
	n := newUploadNode(t, "xfs")
	raw, err := n.lab.RandomFile("disk.raw", 8*mib, 1)
	labtest.Check(t, err)
	content, err := os.ReadFile(raw)
	labtest.Check(t, err)
	run(n.ctx, t, "sh", "-ec", `cd "$0"
		for f in qcow2 vhdx; do qemu-img convert -O $f disk.raw a.$f; done
		qemu-img convert -O vpc -o subformat=fixed,force_size=on disk.raw a.vhd
		qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw a.vmdk
		qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse disk.raw b.vmdk
		qemu-img create -q -f qcow2 -b disk.raw -F raw backed.qcow2
		gzip -1 -k a.qcow2 disk.raw`, filepath.Dir(raw))
	for _, files := range [][]string{
		{"disk.raw"}, {"disk.raw.gz"}, {"a.qcow2"}, {"a.qcow2.gz"}, {"a.vhdx"}, {"a.vhd"},
		{"a-flat.vmdk", "a.vmdk"}, {"b.vmdk", "b-s001.vmdk"},
	} {
		n.want(n.uploadFiles(1, files...), "400 ", "ended after")
		n.want(n.uploadFiles(0, files...), "200 ")
		resp := n.download("V/up.img")
		got, err := io.ReadAll(resp.Body)
		if err != nil || !bytes.Equal(got, content) || resp.Header.Get(api.TakenHeader) == "" {
			t.Fatalf("%s comes back different: %v, %v", files, err, resp.Header)
		}
		ctl(n.ctx, t, n.Lunard, "image", "delete", "V/up.img", "--force")
	}
	n.want(n.uploadFiles(0, "backed.qcow2"), "backing file")
	n.want(n.uploadFiles(0, "a.vmdk"), "a-flat.vmdk")
	const two = `[{"name": "a.vmdk", "size": 1}, {"name": "a-000001.vmdk", "size": 1}]` + "\n"
	n.want(n.upload("several&dry-run", 2, strings.NewReader(two)), "400 ", "do not belong to a single disk")
	n.checkVolumeIsEmpty()
}

func TestUploadIsBounded(t *testing.T) {
	n := newUploadNode(t, "xfs")
	const qcow2 = "file=a.qcow2"
	free := n.free()
	run(n.ctx, t, "qemu-img", "create", "-q", "-f", "qcow2", n.lab.Path("a.qcow2"), "1M")
	head, err := os.ReadFile(n.lab.Path("a.qcow2"))
	labtest.Check(t, err)
	const dryRunReads = 64 << 10
	n.want(n.upload(qcow2+"&dry-run", 200<<20, bytes.NewReader(head[:dryRunReads])), "507 ", "half of")

	for fill, words := range map[string]string{"\x00": "more than", "\x01": "half of"} {
		var member bytes.Buffer
		z := gzip.NewWriter(&member)
		z.Write(bytes.Repeat([]byte(fill), 1<<20))
		z.Close()
		var first bytes.Buffer
		z.Reset(&first)
		z.Write(head)
		z.Close()
		bomb := append(first.Bytes(), bytes.Repeat(member.Bytes(), 400)...)
		n.want(n.upload("file=a.qcow2.gz", len(bomb), bytes.NewReader(bomb)), "507 ", words)
	}

	// The node dies while it waits for the second half.
	body, sender := io.Pipe()
	answer := make(chan string)
	go func() { answer <- n.upload(qcow2, 32<<20, body) }()
	_, err = io.Copy(sender, io.MultiReader(bytes.NewReader(head), io.LimitReader(rand.NewChaCha8([32]byte{}), 16*mib)))
	labtest.Check(t, err)
	n.Kill()
	sender.Close()
	<-answer
	labtest.Check(t, n.Start(n.ctx))
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		if now := n.free(); now < free-8*mib {
			return fmt.Errorf("%d of %d bytes are free", now, free)
		}
		return nil
	}))
	n.checkVolumeIsEmpty()
}

func TestDownloadWithoutClone(t *testing.T) {
	n := newUploadNode(t, "ext4")
	const target = "iqn.2026-01.lunar.test:t"
	labtest.Check(t, n.Script(n.ctx, "image create V/a.img --size 64MiB", "target create --allow all "+target,
		"target map "+target+" V/a.img"))
	resp := n.download("V/a.img")
	if resp.Header.Get(api.WarningHeader) == "" || resp.Header.Get(api.TakenHeader) != "" {
		t.Errorf("it claims one instant: %v", resp.Header)
	}
	_, err := n.lab.Start("qemu-io", "-f", "raw", "-c", "sleep 600000", n.Export(target, 0).URLs[0])
	labtest.Check(t, err)
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		if out := ctl(n.ctx, t, n.Lunard, "session", "list"); !strings.Contains(out, target) {
			return fmt.Errorf("no host is logged in: %s", out)
		}
		return nil
	}))
	if got, err := io.Copy(io.Discard, resp.Body); err == nil {
		t.Errorf("a download of %d bytes looks whole, although a host has logged in", got)
	}
}
