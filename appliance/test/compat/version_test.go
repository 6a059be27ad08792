package compat

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/e2e/upgrade"
)

func TestProgramsAndChartHaveTheVersion(t *testing.T) {
	text, err := os.ReadFile(repository + "/appliance/api/VERSION")
	must(t, err)
	version := strings.TrimSpace(string(text))
	if !regexp.MustCompile(`^\d+\.\d+(\.\d+)?(~dev)?$`).MatchString(version) {
		t.Fatalf("VERSION holds %q, want a version such as 1.2 or 1.2~dev", version)
	}
	if got := api.BuildVersion().Version; got != version {
		t.Errorf("the programs have version %q, want %q", got, version)
	}
	semantic, inDevelopment := strings.CutSuffix(version, "~dev")
	if strings.Count(semantic, ".") == 1 {
		semantic += ".0"
	}
	if inDevelopment {
		semantic += "-dev"
	}
	chart, err := os.ReadFile(repository + "/integrations/csi/chart/Chart.yaml")
	must(t, err)
	for _, line := range []string{"version: " + semantic, `appVersion: "` + version + `"`} {
		if !strings.Contains(string(chart), "\n"+line+"\n") {
			t.Errorf("Chart.yaml lacks the line %s", line)
		}
	}
}

// Both apt and `lunarctl system update` order versions as dpkg does, and refuse a lower one. No released package
// sorts above the number of the last release.
func TestPackagesSortAboveTheReleases(t *testing.T) {
	out, err := exec.Command(repository + "/systemd/deb/version.sh").Output()
	must(t, err)
	version := strings.TrimSpace(string(out))
	if want := strings.TrimSuffix(api.BuildVersion().Version, "dev"); !strings.HasPrefix(version, want) {
		t.Errorf("the packages have version %q, which does not begin with %q", version, want)
	}
	for _, release := range upgrade.Releases() {
		if err := exec.Command("dpkg", "--compare-versions", version, "gt", release.Version).Run(); err != nil {
			t.Errorf("version %s does not sort above release %s: %v", version, release.Version, err)
		}
	}
}
