package destination

import (
	"strings"
	"testing"
)

func TestProgramsCauseOutlastsItsStack(t *testing.T) {
	const script = `{ echo "blob not removed, server response: 403"
		for i in $(seq 40); do printf 'internal/rest.(*Backend).Remove\n\tinternal/rest/rest.go:277\n'; done
	} >&2; exit 1`
	_, err := openScripted(t, "restic", "/far", script).List(t.Context())
	if err == nil || !strings.Contains(err.Error(), "server response: 403") || strings.Contains(err.Error(), "rest.go") {
		t.Error(err)
	}
}

func TestProgramsWordsLackItsCredentials(t *testing.T) {
	p := &helperProgram{
		name: "restic", env: []string{"AWS_SECRET_ACCESS_KEY=s3cret-key", "AWS_DEFAULT_REGION=eu-west-1"},
	}
	got := p.explain(t.Context(), "init", nil, "no s3cret-key in eu-west-1").Error()
	if !strings.Contains(got, "no *** in eu-west-1") {
		t.Error(got)
	}
}
