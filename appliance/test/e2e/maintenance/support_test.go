package maintenance

import (
	"encoding/json"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
)

// Each secret that the test chooses contains this text.
const planted = "Planted"

const secretConfig = `[log]
level = "debug"
[[fence.devices]]
node = "n9"
agent = "/bin/false"
options = { login = "PlantedBMCLogin" }
`

// foreignLog is what other programs may write to the journal.
const foreignLog = `kernel: Command line: ro lunar.root-hash=PlantedOnCommandLine
iscsid: node.session.auth.password_in = PlantedArrayCHAP
nvme: DHHC-1:00:PlantedNVMeKey:
mount.cifs: user=backup,pass=PlantedSMB
rclone: AWS_SECRET_ACCESS_KEY=PlantedS3 RESTIC_PASSWORD='a PlantedRestic'
fence_ipmilan --password PlantedIPMI
oidc: {"client_secret": "PlantedOIDC"}
`

// plantSecrets stores a secret of each kind, and returns the secrets that Lunar has generated.
func (s *site) plantSecrets() (generated []string) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Listener.Close()
	var err error
	server.Listener, err = net.Listen("tcp", net.JoinHostPort(s.labAddress(), "0"))
	s.must(err)
	server.Start()
	s.t.Cleanup(server.Close)
	mail := "alert add ops --type mail --from a@example.org --to b@example.org --user a --smtp " +
		server.Listener.Addr().String()
	for line, input := range map[string]string{
		"target chap " + lab.ClusterTarget + " --user host --keep-sessions": "PlantedCHAP1234",
		"web user add ada --role admin":                                     "PlantedPassword",
		"alert add chat --type slack":                                       server.URL + "/services/PlantedWebhook",
		mail:                                                                "PlantedSMTP",
	} {
		_, err := s.Nodes[0].CtlInput(s.ctx, input+"\n", strings.Fields(line)...)
		s.must(err)
	}
	s.refused("404", "alert", "test", "chat")
	s.ctl("image", "hook", lab.ClusterImage, "--before", "true -pPlantedHook", "--after", "true")
	s.ctl("snapshot", "create", lab.ClusterImage, "--name", "hooked")
	for _, line := range []string{"token create ops --role admin", "cluster token", "site token dr --allow Volume1"} {
		token, _, _ := strings.Cut(strings.TrimSpace(s.ctl(strings.Fields(line)...)), "@")
		generated = append(generated, token)
	}
	bucket := backupserver.StartS3(s.t, s.labAddress()+":9000").Spec(s.labAddress())
	_, err = s.Nodes[0].API.AddBackupDestination(s.ctx, bucket)
	s.must(err)
	s.must(s.machines[0].Write("/var/lib/lunar/web-one-time-password", []byte("PlantedOneTimePassword")))
	keys := s.privateKeys()
	for i, m := range s.machines {
		s.must(m.Write("/journal",
			[]byte(s.Nodes[i].Log()+foreignLog+strings.Join(generated, "\n")+"\n"+keys+"\nlast line\n")))
		s.must(m.Script("journalctl", `case $* in *"--boot=0 -u"*) /bin/cat "$LUNAR_SLOT_ROOT/journal"; esac`))
	}
	generated = append(generated, bucket.Secret)
	return append(generated, regexp.MustCompile(`[A-Za-z0-9+/]{40,}`).FindAllString(keys, -1)...)
}

// labAddress returns the address at which the nodes reach the test.
func (s *site) labAddress() string {
	conn, err := net.Dial("tcp", s.Nodes[0].Portal())
	s.must(err)
	defer conn.Close()
	return conn.LocalAddr().(*net.TCPAddr).IP.String()
}

// privateKeys returns the PEM keys in the first node's state directory.
func (s *site) privateKeys() (keys string) {
	block := regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*-----`)
	s.must(filepath.WalkDir(s.machines[0].Root+"/var/lib/lunar/", func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Size() < 64<<10 {
			data, _ := os.ReadFile(path)
			keys += strings.Join(block.FindAllString(string(data), -1), "\n")
		}
		return nil
	}))
	if keys == "" {
		s.t.Fatal("the state directory has no private key")
	}
	return keys
}

// checkBundle collects a bundle on the first node. It must lack the secrets, and each file of want must have its text.
func (s *site) checkBundle(secrets []string, want map[string]string, args ...string) (nodes int) {
	s.t.Helper()
	dir := s.t.TempDir()
	_, err := lab.Run(s.ctx, append(s.machines[0].Ctl("support", "bundle", dir+"/bundle"), args...)...)
	s.must(err)
	_, err = lab.Run(s.ctx, "tar", "-C", dir, "-xzf", dir+"/bundle")
	s.must(err)
	files, _ := filepath.Glob(dir + "/lunar-support/*/*")
	for _, file := range files {
		data, err := os.ReadFile(file)
		s.must(err)
		for line := range strings.Lines(string(data)) {
			for _, secret := range secrets {
				if strings.Contains(line, secret) {
					s.t.Errorf("%s has a secret: %s", filepath.Base(file), line)
				}
			}
		}
		if strings.HasSuffix(file, ".json") && !json.Valid(data) {
			s.t.Errorf("%s is not valid JSON", file)
		}
	}
	for name, text := range want {
		if data, err := os.ReadFile(dir + "/lunar-support/" + name); !strings.Contains(string(data), text) {
			s.t.Errorf("%s lacks %q: %v: %.500s", name, text, err, data)
		}
	}
	folders, _ := os.ReadDir(dir + "/lunar-support")
	return len(folders)
}

func TestSupportBundle(t *testing.T) {
	s := newSite(t, lab.ClusterConfig{Extra: secretConfig})
	s.must(s.Serve(s.ctx, 16<<20))
	secrets := append(s.plantSecrets(), planted)
	s.checkBundle(secrets, map[string]string{
		"n1/journal.txt": "last line", "n2/targets.json": lab.ClusterTarget, "n3/events.jsonl": "hooked",
		"n3/settings.json": "n9", "n2/slots.json": first, "n1/pci.txt": "lspci failed",
		"n2/destinations.json": "backups",
	})
	if n := s.checkBundle(secrets, map[string]string{"n2/version.json": "n2"}, "--node", "n2"); n != 1 {
		t.Errorf("the bundle of one node has %d nodes", n)
	}
	s.refused("no node", "support", "bundle", t.TempDir()+"/none", "--node", "n9")

	s.must(s.Eject(s.ctx))
	s.Nodes[1].Kill()
	s.Nodes[2].Kill()
	s.checkBundle(secrets, map[string]string{
		"n1/journal.txt": "last line", "n1/heartbeats.json": "n2", "n2/node.error": "no answer",
	})

	s.Nodes[0].Kill()
	host, _ := os.Hostname()
	s.checkBundle(secrets, map[string]string{
		host + "/journal.txt": "last line", host + "/lunard.error": "cannot be reached",
	})
}
