package driver

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestClassLimit(t *testing.T) {
	for text, want := range map[string]string{ // "!": refused
		"volume=V": "", "iops=0": "", "iops=500": "limit-500iops/", "bandwidth=1Gi": "limit-1024MiB/",
		"iops=10 bandwidth=100MiB/s burst=1m": "limit-10iops-100MiB-60s/",
		"iops=2.5k burst=1min":                "limit-2500iops-60s/",
		"bandwidth=1.5Mi burst=1.5s":          "limit-1572864B-1500000000ns/",

		"iops=9": "!", "iops=-10": "!", "iops=1x": "!", "iops=": "!", "bandwidth=100MB": "!", "bandwidth=100": "!",
		"burst=10s": "!", "iops=10 burst=10": "!", "iops=10 burst=1h": "!",
	} {
		parameters := map[string]string{}
		for pair := range strings.FieldsSeq(text) {
			key, value, _ := strings.Cut(pair, "=")
			parameters[key] = value
		}
		limit, err := classLimit(parameters)
		got := limitFolder(limit)
		if status.Code(err) == codes.InvalidArgument {
			got = "!"
		}
		if got != want {
			t.Errorf("%s: %q, %v; want %q", text, got, err, want)
		}
	}
}
