package webproxy

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestOnlyThoseWhoAskGetTheProxy(t *testing.T) {
	const proxy = "http://proxy.invalid:3128"
	if os.Getenv("HTTPS_PROXY") != proxy { // the package reads the variables when the process starts
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = []string{"HTTPS_PROXY=" + proxy, "no_proxy=exempt.invalid"}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	Unset()
	for host, want := range map[string]string{"web.invalid": proxy, "exempt.invalid": "<nil>"} {
		r := httptest.NewRequest(http.MethodGet, "https://"+host, nil)
		if got, err := ForRequest(r); fmt.Sprint(got) != want || err != nil {
			t.Errorf("%s: %v, %v", host, got, err)
		}
		if got, _ := http.ProxyFromEnvironment(r); got != nil {
			t.Errorf("libraries still use %v", got)
		}
	}
	env := Environ()
	if !slices.Contains(env, "HTTPS_PROXY="+proxy) || !slices.Contains(env, "no_proxy=exempt.invalid") {
		t.Errorf("a hook gets %q", env)
	}
}
