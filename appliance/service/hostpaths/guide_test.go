package hostpaths

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func TestGuides(t *testing.T) {
	const user = "o'neil\u2019 $HOME"
	target := &api.Target{Name: "iqn.t", CHAP: &api.CHAP{User: user, MutualUser: "two\nlines"}}
	guides, err := buildGuides(target, "192.0.2.1, [2001:db8::1]:3261")
	if err != nil || len(guides) != 4 {
		t.Fatal(guides, err)
	}
	specific := map[string][]string{
		"linux": {multipathConfig}, "proxmox": {multipathConfig, "pvesm add"}, "esxi": {"VMW_PSP_RR"},
		"windows": {"-IsMultipathEnabled $true", "MUTUALCHAP -ChapUsername 'o''neil\u2019\u2019 $HOME'"},
	}
	for _, g := range guides {
		var lines []string
		for _, s := range g.Steps {
			lines = append(lines, s.Lines...)
		}
		for _, want := range append(specific[g.OS], "192.0.2.1", "2001:db8::1", "3261", "iqn.t", "'MUTUAL-SECRET'") {
			if !strings.Contains(strings.Join(lines, "\n"), want) {
				t.Errorf("%s lacks %q: %q", g.OS, want, lines)
			}
		}
	}
	script := "iscsiadm() { printf '<%s>' \"$@\"; }\n" + strings.Join(guides[0].Steps[1].Lines, "\n")
	out, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
	if err != nil || !strings.Contains(string(out), "<"+user+">") || !strings.Contains(string(out), "<MUTUAL-USER>") {
		t.Errorf("the shell passes %s, %v", out, err)
	}
	manual, err := os.ReadFile("../../docs/connect.md")
	if err != nil || !strings.Contains(string(manual), multipathConfig) {
		t.Errorf("the manual has another multipath configuration: %v", err)
	}
}

func FuzzParsePortal(f *testing.F) {
	for _, seed := range []string{"node1", ":3260", "[::1]:3260", "::1", "a:1 b", "a b", "-o"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, err := parsePortal(text)
		if err == nil && (strings.ContainsAny(p.address+p.port, " \n'\"$;`") || p.address[0] == '-') {
			t.Errorf("accepted %q", p)
		}
	})
}
