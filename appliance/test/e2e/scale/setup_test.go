package scale

import (
	"os"
	"testing"

	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=scale runs it")
	}
}
