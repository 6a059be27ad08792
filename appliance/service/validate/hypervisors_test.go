package validate

import (
	"context"
	"io/fs"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

const (
	packageConf  = "etc/multipath/conf.d/lunar-hypervisor.conf"
	multipath    = "etc/multipath.conf"
	corosyncConf = "etc/corosync/corosync.conf"
	lvmConf      = "etc/lvm/lvm.conf"
	clusterFw    = "etc/pve/firewall/cluster.fw"
	hostFw       = "etc/pve/local/host.fw"
)

// testHost is n2: a Proxmox host with the package, on which all is well until a test changes it.
type testHost struct {
	*hostReader
	t     *testing.T
	files fstest.MapFS
}

func newTestHost(t *testing.T) *testHost {
	t.Helper()
	h := &testHost{t: t, files: fstest.MapFS{}}
	storage := config.Storage{Devices: []string{"/dev/mapper/san0"}}
	h.hostReader = newHostReader(&Deps{Storage: storage, HeartbeatPort: 3343})
	h.root, h.isFlusher = h.files, func() bool { return true }
	must(t, fs.WalkDir(os.DirFS("testdata/host"), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			h.write(path, readText(t, "testdata/host/"+path))
		}
		return err
	}))
	h.write(packageConf, readText(t, "../../../systemd/hypervisor/multipath.conf"))
	return h
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

func (h *testHost) write(path, text string) { h.files[path] = &fstest.MapFile{Data: []byte(text)} }

// edit replaces each match of a regular expression in a file.
func (h *testHost) edit(path, pattern, text string) {
	h.t.Helper()
	re := regexp.MustCompile(pattern)
	if !re.Match(h.files[path].Data) {
		h.t.Fatalf("%s lacks %s", path, pattern)
	}
	h.write(path, re.ReplaceAllString(string(h.files[path].Data), text))
}

// complaints returns the hypervisors' checks that do not pass, one a line.
func (h *testHost) complaints(ctx context.Context) (lines []string) {
	for _, c := range findingsAfter(func(ck *clusterChecker) {
		ck.members[0].Address, ck.members[1].Address, ck.members[1].EtcdID = "fd12:3456::1", "fd12:3456::2", 7
		f := ck.facts["n2"]
		f.Host = h.facts(ctx, false)
		ck.facts["n2"] = f
	}) {
		if c.Outcome != api.Pass {
			lines = append(lines, c.Name+" "+string(c.Outcome)+" "+c.Found+" → "+c.Advice)
		}
	}
	return lines
}

func editing(path, pattern, text string) func(*testHost) {
	return func(h *testHost) { h.edit(path, pattern, text) }
}

func writing(path, text string) func(*testHost) { return func(h *testHost) { h.write(path, text) } }

func overriding(setting string) func(*testHost) {
	return editing(multipath, `\z`, "overrides {\n\t"+setting+"\n}\n")
}

func filtering(list string) func(*testHost) {
	return editing(lvmConf, `(?m)^\s*global_filter=.*`, list)
}

func withDevicesFile(conf string) func(*testHost) {
	return func(h *testHost) {
		h.write(lvmConf, conf)
		h.write("etc/lvm/devices/system.devices", "VERSION=1.1.2\n")
	}
}

// example returns the block of hypervisors.md in that language.
func example(t *testing.T, language string) string {
	t.Helper()
	_, block, _ := strings.Cut(readText(t, "../../docs/reference/hypervisors.md"), "```"+language+"\n")
	block, _, found := strings.Cut(block, "```")
	if !found {
		t.Fatalf("the page has no block of %s", language)
	}
	return block
}

type hostCase struct {
	change func(*testHost)
	want   string // a regular expression for the only complaint; "" for none
}

func runHostCases(t *testing.T, cases map[string]hostCase) {
	t.Helper()
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			c.change(h)
			got := h.complaints(t.Context())
			if c.want == "" && len(got) > 0 ||
				c.want != "" && (len(got) != 1 || !regexp.MustCompile(c.want).MatchString(got[0])) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestHypervisorMultipath(t *testing.T) {
	tmoOf := func(protocol string) string { return "protocol {\ntype " + protocol + "\nfast_io_fail_tmo 2\n}\n" }
	runHostCases(t, map[string]hostCase{
		"as it should be": {func(*testHost) {}, ""},
		"no package":      {func(h *testHost) { delete(h.files, packageConf) }, "WARNING.*no settings.*install"},
		"another folder":  {editing(multipath, "polling_interval.*", `config_dir "/etc/mp.d"`), "no settings"},
		"overrides fail":  {overriding("no_path_retry fail"), "FAILURE.*no_path_retry fail.*move no_path_retry"},
		"overrides count": {overriding("no_path_retry 18"), "multipath WARNING.*no_path_retry 18"},
		"overrides group": {overriding("path_grouping_policy multibus"), "WARNING.*multibus.*the local node"},
		"overrides tmo":   {overriding("fast_io_fail_tmo 2"), "FAILURE.*fast_io_fail_tmo 2.*section devices"},
		"tmo of iSCSI":    {overriding(tmoOf("scsi:iscsi") + "fast_io_fail_tmo 5"), "FAILURE.*tmo 2.*from overrides"},
		"tmo of others":   {overriding(tmoOf("scsi:fcp")), ""},
		"tmo off":         {overriding(`fast_io_fail_tmo "off"`), "WARNING.*fast_io_fail_tmo off"},
		"a later file": {writing("etc/multipath/conf.d/site.conf",
			"devices {\n device {\n vendor .*\n product .*\n detect_prio yes\n }\n}\n"), "detect_prio yes"},
		"by devnode":      {editing(multipath, "devnode .*", `devnode "^sd[a-z]"`), "blacklist, by devnode"},
		"by protocol":     {editing(multipath, "devnode .*", `protocol "!scsi:fcp"`), "blacklist, by protocol"},
		"partitions":      {overriding("skip_kpartx no"), "skip_kpartx no"},
		"no exceptions":   {editing(packageConf, "(?s)blacklist_exceptions.*", ""), "FAILURE.*blacklist"},
		"settings of old": {editing(packageConf, "(detect_prio|prio_args) .*", ""), "WARNING.*detect_prio unset"},
	})
}

func TestHypervisorNeighbours(t *testing.T) {
	runHostCases(t, map[string]hostCase{
		"no flusher": {func(h *testHost) { h.isFlusher = func() bool { return false } }, "memory WARNING"},

		"any device":    {func(h *testHost) { h.storage.Devices = nil }, `disks WARNING.*\[storage\] devices`},
		"any map":       {func(h *testHost) { h.storage.Devices = []string{"/dev/mapper/3*"} }, `\[storage\] devices`},
		"any path":      {func(h *testHost) { h.storage.Devices = []string{"/dev/sd*"} }, `\[storage\] devices`},
		"accepts paths": {filtering(`global_filter=["a|/dev/sd.*|", ` + lvmFilter + `]`), "LVM on n2"},
		"stock filter":  {filtering(`global_filter=["r|/dev/zd.*|","r|/dev/rbd.*|"]`), "disks WARNING.*LVM on n2"},
		"accepts maps":  {filtering(`global_filter=[` + lvmFilter + `, "a|.*|"]`), "LVM on n2"},
		"only own disk": {filtering("filter = [ \"a|^/dev/sda[0-9]$$|\", # root\n \"r/.*/\" ]"), ""},
		"page's filter": {func(h *testHost) { h.write(lvmConf, example(h.t, "lvm")) }, ""},
		"local filter":  {writing("etc/lvm/lvmlocal.conf", `devices { global_filter = "r|/dev/zd.*|" }`), "LVM on n2"},
		"no LVM":        {func(h *testHost) { delete(h.files, lvmConf) }, ""},
		"devices file":  {withDevicesFile(""), ""},
		"file not used": {withDevicesFile("\t# use_devicesfile = 0\n"), "LVM on n2"},
		"file put on":   {withDevicesFile("\t# use_devicesfile = 0\n\tuse_devicesfile = 1\n"), ""},

		"same watchdog":  {func(h *testHost) { h.watchdog = "/dev/watchdog" }, "watchdog FAILURE.*watchdog-mux"},
		"its other name": {func(h *testHost) { h.watchdog = "/dev/watchdog0" }, "watchdog FAILURE"},
		"own watchdog":   {func(h *testHost) { h.watchdog = "/dev/watchdog1" }, ""},

		"shared link":   {editing(corosyncConf, `10\.0\.9\.`, "10.0.1."), "WARNING.*link 0.*set Client --role none"},
		"link priority": {editing(corosyncConf, "linknumber: 1", "$0\nknet_link_priority: 20"), "Cluster.*link 1"},
		"unknown names": {editing(corosyncConf, `10\.0\.9\.`, "ring-"), "link 0 is not known"},
		"one link":      {editing(corosyncConf, "ring1_addr.*", ""), "ha WARNING.*n2 is a voter"},
		"one link, no HA": {func(h *testHost) {
			h.edit(corosyncConf, "ring1_addr.*", "")
			h.write("etc/pve/ha/resources.cfg", "")
		}, ""},
	})
}

func TestHypervisorFirewall(t *testing.T) {
	const all = "firewall FAILURE.*blocks 3260/tcp, 3343/udp, 2379/tcp, 2380/tcp, 3344/tcp, " +
		"3345/tcp, 3346/tcp, 10809/tcp for n1"
	without := func(path, pattern, text string) func(*testHost) {
		return func(h *testHost) {
			h.edit(clusterFw, "GROUP lunar", "|$0")
			h.edit(path, pattern, text)
		}
	}
	runHostCases(t, map[string]hostCase{
		"no rules":           {without(clusterFw, "^", ""), all},
		"off":                {without(clusterFw, "enable: 1", "enable: 0"), ""},
		"off on the host":    {without(hostFw, "nf_conntrack_max.*", "enable: 0"), ""},
		"accepts all":        {without(clusterFw, "log_ratelimit.*", "policy_in: ACCEPT"), ""},
		"the host drops":     {editing(hostFw, `\z`, "IN DROP -log nolog\n"), all},
		"on lunar0":          {editing(clusterFw, "GROUP lunar", "$0 -i lunar0"), all},
		"no cluster address": {editing(clusterFw, "fd00::/8", ""), "blocks 2379.*10809/tcp for n1.*fd12:3456::1"},
		"excepted":           {editing(clusterFw, "fd00::/8", "$0\n! fd12:3456::1"), "blocks 2379"},
		"not mounted":        {func(h *testHost) { delete(h.files, hostFw) }, "n2 is not checked.*/etc/pve is not mounted"},
		"one port":           {editing(clusterFw, "3344:3346", "3344:3345"), "blocks 3346/tcp for"},
		"wrong protocol":     {editing(clusterFw, "-p udp", "-p tcp"), "blocks 3343/udp for"},
		"page's rules": {func(h *testHost) {
			rules := strings.ReplaceAll(example(h.t, "firewall"), "192.0.2.0", "10.0.2.0")
			h.write(clusterFw, "[OPTIONS]\nenable: 1\n"+rules)
		}, ""},
	})
}

func TestOtherNodesAreNoHypervisors(t *testing.T) {
	h := newTestHost(t)
	delete(h.files, "usr/bin/pvesh")
	if h.facts(t.Context(), false) != nil || h.facts(t.Context(), true) == nil {
		t.Error("without Proxmox or the package, only the use of the cluster's LUNs makes a hypervisor")
	}
}

// hangingFS is a file system whose /etc/pve answers only once the channel is closed, and then fails.
type hangingFS struct {
	fs.FS
	released chan struct{}
}

func (h hangingFS) Open(name string) (fs.File, error) {
	if strings.HasPrefix(name, "etc/pve/") {
		<-h.released
		return nil, fs.ErrClosed
	}
	return h.FS.Open(name)
}

func TestUnreadFilesDoNotPass(t *testing.T) {
	h, released := newTestHost(t), make(chan struct{})
	h.root = hangingFS{h.files, released}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	hung := h.complaints(ended)
	close(released)
	for _, got := range [][]string{hung, h.complaints(t.Context())} {
		if len(got) != 1 || !strings.Contains(got[0], "n2 is not checked") {
			t.Errorf("%q", got)
		}
	}
}

func FuzzHostFiles(f *testing.F) {
	paths := []string{multipath, corosyncConf, lvmConf, clusterFw, hostFw, "etc/hosts"}
	for _, path := range paths {
		text, _ := os.ReadFile("testdata/host/" + path)
		f.Add(text)
	}
	f.Fuzz(func(_ *testing.T, text []byte) {
		r, files := newHostReader(&Deps{}), fstest.MapFS{}
		for _, path := range paths {
			files[path] = &fstest.MapFile{Data: text}
		}
		if firewall := r.read(&hostFiles{root: files}).Firewall; firewall != nil {
			firewall.admits(netip.IPv6Loopback(), "tcp", iscsiPort)
		}
	})
}
