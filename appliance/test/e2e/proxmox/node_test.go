package proxmox

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// needCheckouts skips the test outside its suite. `make full` passes LUNAR_PVE to every part, but only the suite
// installs the Perl modules of Proxmox's code.
func needCheckouts(t *testing.T) {
	if os.Getenv("LUNAR_PVE") == "" || os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs LUNAR_PVE: make suite NAME=proxmox")
	}
}

// pveNode runs Proxmox's own code with the plugin's package; see node.sh and agent.pl.
type pveNode struct {
	*sandboxedHost
	agent string // its socket
}

func (s *testSite) buildPackage() {
	_, err := lab.Run(s.ctx, pluginDir+"/deb/build.sh", s.lab.Dir, "1")
	check(s.t, err)
}

// startPVE starts Proxmox nodes. Beside a Lunar cluster, each has an address of its own.
func (s *testSite) startPVE(count int) (nodes []pveNode) {
	s.buildPackage()
	for i := range count {
		name := fmt.Sprint("pve", i+1)
		var enter []string
		if s.cluster != nil {
			netns, err := s.lab.Host(s.ctx, name)
			check(s.t, err)
			enter = []string{"ip", "netns", "exec", netns.Namespace}
			_, err = netns.Join(s.ctx, s.cluster.Network, byte(101+i))
			check(s.t, err)
		}
		agent := s.lab.Path(name + ".sock")
		h := s.startHost(name, enter, "test -S "+agent, pluginDir+"/t/node.sh", s.lab.Dir, agent)
		nodes = append(nodes, pveNode{h, agent})
	}
	return nodes
}

func (n pveNode) addStorage() string {
	token := n.token(api.TokenOperator)
	return n.follow("reference/proxmox.md", "Add the storage", "192.0.2.10", n.servers,
		"FINGERPRINT", token.Fingerprint, "TOKEN", token.Secret)
}

// storageCall is a request to agent.pl.
type storageCall struct {
	Function string
	Args     []any
	DieAt    int
}

// send returns the result as JSON, or a string without its quotes. A warning is an error too.
func (n pveNode) send(c storageCall) (string, error) {
	conn, err := net.Dial("unix", n.agent)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Minute))
	var answer struct {
		Result          json.RawMessage
		Error, Warnings string
	}
	err = errors.Join(json.NewEncoder(conn).Encode(c), json.NewDecoder(conn).Decode(&answer))
	if text := answer.Warnings + answer.Error; text != "" {
		err = fmt.Errorf("%s: %s%v: %s", n.name, c.Function, c.Args, text)
	}
	return strings.Trim(string(answer.Result), `"`), err
}

func (n pveNode) call(function string, args ...any) string {
	n.t.Helper()
	out, err := n.send(storageCall{Function: function, Args: args})
	check(n.t, err)
	return out
}

func (n pveNode) refuses(text, function string, args ...any) {
	n.t.Helper()
	_, err := n.send(storageCall{Function: function, Args: args})
	wantError(n.t, err, text)
}

func (n pveNode) alloc(vmid int) string {
	n.t.Helper()
	return n.call("vdisk_alloc", "san", vmid, "raw", nil, 4096)
}

// io activates a disk and runs a command of qemu-io on its path, as Proxmox's tools open it.
func (n pveNode) io(disk, command string) {
	n.t.Helper()
	n.call("activate_volumes", []string{disk})
	n.sh(fmt.Sprintf("qemu-io -f raw -c %q %s", command, n.asHost(n.call("path", disk))))
	n.call("deactivate_volumes", []string{disk})
}

func (s *testSite) hostsOf(disk string) string {
	a, err := s.api.Attachment(s.ctx, imageOf(disk))
	check(s.t, err)
	var names []string
	for _, h := range a.Hosts {
		names = append(names, h.Name)
	}
	return strings.Join(names, " ")
}

// wantEmpty checks that Lunar has nothing left of the storage.
func (s *testSite) wantEmpty() {
	s.t.Helper()
	images, err := s.api.Images(s.ctx, volume)
	check(s.t, err)
	snapshots, err := s.api.Snapshots(s.ctx, volume)
	check(s.t, err)
	attached, err := s.api.Attachments(s.ctx, volume)
	check(s.t, err)
	images = slices.DeleteFunc(images, func(i api.Image) bool {
		return i.Name() == lab.ClusterImage || strings.HasSuffix(i.Path, ".owner")
	})
	equal(s.t, "what is left", fmt.Sprint(images, snapshots, attached), "[] [] []")
}

// writeBootSector returns a file with a boot sector that prints "booted" to port E9h.
func (s *testSite) writeBootSector() string {
	var code []byte
	for _, letter := range []byte("booted") {
		code = append(code, 0xb0, letter, 0xe6, 0xe9) // mov al, letter; out 0xe9, al
	}
	code = append(code, 0xfa, 0xf4) // cli; hlt
	path := s.lab.Path("boot.img")
	check(s.t, os.WriteFile(path, slices.Concat(code, make([]byte, 510-len(code)), []byte{0x55, 0xaa}), 0o600))
	return path
}

// qemuMachine is a running QEMU whose disk has the node name "disk".
type qemuMachine struct {
	*lab.Process
	t       *testing.T
	conn    net.Conn
	answers *json.Decoder
}

var machineCounter atomic.Int32

// startQEMU activates a disk and starts a machine from what the plugin returns, as qemu-server
// does: the options of -blockdev below a raw node, or in Proxmox VE 8 the path of -drive.
func (n pveNode) startQEMU(disk string, more ...string) qemuMachine {
	n.call("activate_volumes", []string{disk})
	file, err := n.send(storageCall{Function: "qemu_blockdev_options", Args: []any{disk, "10.0", struct{}{}}})
	drive := []string{"-blockdev", `{"driver":"raw","node-name":"disk","cache":{"direct":true},"file":` + file + "}"}
	if err != nil {
		wantError(n.t, err, "no such function")
		drive = []string{"-iscsi", "initiator-name=" + iqnOf(n.name), "-drive", "if=none,format=raw,node-name=disk,file=" + n.call("path", disk)}
	}
	n.t.Log(drive)
	inner, socket := n.socket(fmt.Sprint(machineCounter.Add(1), ".qmp"))
	p, err := n.start(slices.Concat([]string{
		"qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "16", "-device", "virtio-blk,id=vda,drive=disk,bootindex=0",
		"-debugcon", "file:/run/console", "-qmp", "unix:" + inner + ",server=on,wait=off",
	}, drive, more)...)
	check(n.t, err)
	if n.kernel == nil { // else it ends with the kernel, even if it waits for its disk
		n.t.Cleanup(p.Kill)
	}
	n.await("test -S " + inner)
	m := qemuMachine{t: n.t, Process: p}
	check(n.t, lab.Poll(5*time.Minute, func() (err error) {
		m.conn, err = net.Dial("unix", socket)
		return err
	}))
	n.t.Cleanup(func() { m.conn.Close() })
	m.answers = json.NewDecoder(m.conn)
	m.qmp("qmp_capabilities", "")
	return m
}

// qmp runs a command and returns its result. arguments are the members of a JSON object.
func (m qemuMachine) qmp(command, arguments string) string {
	m.t.Helper()
	result, err := m.tryQMP(command, arguments)
	check(m.t, err)
	return result
}

func (m qemuMachine) tryQMP(command, arguments string) (string, error) {
	m.conn.SetDeadline(time.Now().Add(5 * time.Minute))
	fmt.Fprintf(m.conn, `{"execute":%q,"arguments":{%s}}`, command, arguments)
	var answer struct{ Return, Error json.RawMessage }
	for answer.Return == nil {
		if err := m.answers.Decode(&answer); err != nil || answer.Error != nil {
			return "", fmt.Errorf("%s: %w\n%s", command, errors.Join(err, errors.New(string(answer.Error))), m.Log())
		}
	}
	return string(answer.Return), nil
}

// diskIO runs a command of qemu-io on the machine's device. An I/O error shows only in the data.
func (m qemuMachine) diskIO(command string) error {
	line := fmt.Sprintf("qemu-io -d vda/virtio-backend %q", command)
	out, err := m.tryQMP("human-monitor-command", fmt.Sprintf(`"command-line":%q`, line))
	if err == nil && out != `""` {
		err = fmt.Errorf("%s: %s", command, out)
	}
	return err
}

// write fills a block with a byte through the machine's device.
func (m qemuMachine) write(pattern int, offset string) {
	m.t.Helper()
	check(m.t, m.diskIO(fmt.Sprintf("write -q -f -P %d %s 4k", pattern, offset)))
}

// bootAndGrow boots from a disk of 4 MiB, grows it to 8 under the machine, and writes 7s at 6 MiB.
func (n pveNode) bootAndGrow(disk string) qemuMachine {
	n.io(disk, "write -s "+n.writeBootSector()+" 0 512")
	m := n.startQEMU(disk)
	n.await("grep booted /run/console")
	n.call("volume_resize", disk, 8<<20, 1)
	m.qmp("block_resize", `"node-name":"disk","size":8388608`)
	m.write(7, "6M")
	return m
}
