package fence

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

// standardAgent returns options in which node2 has a standard agent that runs text, and the other nodes have none.
func standardAgent(t *testing.T, text string) AgentOptions {
	t.Helper()
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("hunter2\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return AgentOptions{Devices: []config.FenceDevice{{
		Node: "node2", Agent: script(t, text), PasswordFile: password,
		Options: map[string]any{"ip": "192.0.2.2", "lanplus": true},
	}}}
}

func TestStandardAgent(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	a := agentDriver{opts: standardAgent(t, `(echo "arguments: $#"; cat) >`+log)}
	if _, err := a.run(t.Context(), Victim{Node: testNode(3)}); err == nil {
		t.Error("a node without an agent was fenced")
	}
	a.opts.Command = []string{"false"}
	if _, err := a.run(t.Context(), Victim{Node: testNode(2)}); err != nil {
		t.Fatal(err)
	}
	const want = "arguments: 0\naction=off\nnodename=node2\nip=192.0.2.2\nlanplus=true\npassword=hunter2\n"
	if got, _ := os.ReadFile(log); string(got) != want {
		t.Errorf("%q", got)
	}
}

// Status 2 means "off" only as the answer to the action status.
func TestAgentErrorsHaveNoSecrets(t *testing.T) {
	a := agentDriver{opts: standardAgent(t, "cat; exit 2")}
	a.opts.Command = []string{"false", "--password=hunter2"}
	for _, victim := range []Node{testNode(2), testNode(3)} {
		if _, err := a.run(t.Context(), Victim{Node: victim}); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", victim, err)
		}
	}
	if strings.Contains(a.describe(), "hunter2") {
		t.Error(a.describe())
	}
}

func TestCheckAsksAStandardAgent(t *testing.T) {
	for status, power := range map[string]string{
		"exit 0": api.PowerOn, "exit 1": "", "echo Status: OFF; exit 2": api.PowerOff, "exit 2": "",
	} {
		got := standardAgent(t, "grep action; "+status).Check(t.Context(), "node2")
		if got.Power != power || !strings.HasPrefix(got.Output, "action=status") || (got.Failure != "") != (power == "") {
			t.Errorf("status %s: %+v", status, got)
		}
	}
}

func TestCheckDoesNotRunACustomAgent(t *testing.T) {
	mark := filepath.Join(t.TempDir(), "fenced")
	o := AgentOptions{Command: []string{script(t, "touch "+mark)}}
	if got := o.Check(t.Context(), "node2"); got.Failure != "" || got.Power != "" {
		t.Errorf("%+v", got)
	}
	if _, err := os.Stat(mark); err == nil {
		t.Error("the agent was run")
	}
	for _, o := range []AgentOptions{{}, {Command: []string{"/nonexistent"}}} {
		if got := o.Check(t.Context(), "node2"); got.Failure == "" {
			t.Errorf("%+v", got)
		}
	}
}

func TestAgentGetsNoProxy(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://proxy.invalid")
	t.Setenv("all_proxy", "http://proxy.invalid")
	a := agentDriver{opts: standardAgent(t, "! env | grep proxy.invalid")}
	if _, err := a.run(t.Context(), Victim{Node: testNode(2)}); err != nil {
		t.Error(err)
	}
}
