package kubernetes

import (
	"os"
	"regexp"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

// TestSidecarVersions keeps the suite on the sidecars that the chart installs.
func TestSidecarVersions(t *testing.T) {
	values, err := os.ReadFile(driverTree + "/chart/values.yaml")
	labtest.Check(t, err)
	modules, err := os.ReadFile("testdata/sidecars/go.mod")
	labtest.Check(t, err)
	images := regexp.MustCompile(`/csi-([a-z-]+):(v\S+)`).FindAllStringSubmatch(string(values), -1)
	if len(images) == 0 {
		t.Fatal("the chart names no sidecar")
	}
	for _, image := range images {
		if image[1] == "node-driver-registrar" { // it has a stand-in
			continue
		}
		line := `kubernetes-csi/external-` + image[1] + `/v\d+ ` + regexp.QuoteMeta(image[2]) + `\s`
		if !regexp.MustCompile(line).Match(modules) {
			t.Errorf("testdata/sidecars/go.mod lacks %s %s, which the chart installs", image[1], image[2])
		}
	}
}
